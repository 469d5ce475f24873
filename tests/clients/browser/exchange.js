// Sends each body from MQTT.js to stompjs and back, and returns the arrivals as they appear to MQTT.js.
async ({ mqttUrl, stompUrl, protocolVersion, bodies }) => {
  const stomp = new StompJs.Client({
    brokerURL: stompUrl,
    connectHeaders: { login: "guest", passcode: "guest" },
    reconnectDelay: 0,
  });
  await new Promise((resolve, reject) => {
    stomp.onStompError = (frame) => reject(new Error(frame.body));
    stomp.onWebSocketClose = (event) => reject(new Error(`closed with ${event.code}`));
    stomp.onConnect = () => {
      const echo = (message) => stomp.publish({ destination: "/topic/page.back", binaryBody: message.binaryBody });
      stomp.watchForReceipt("subscribed", resolve);
      stomp.subscribe("/topic/page.out", echo, { receipt: "subscribed" });
    };
    stomp.activate();
  });

  const options = { username: "guest", password: "guest", protocolVersion, reconnectPeriod: 0 };
  const device = await mqtt.connectAsync(mqttUrl, options, false);
  await device.subscribeAsync("page/back", { qos: 1 });
  const arrivals = [];
  for (const body of bodies) {
    const arrival = new Promise((resolve, reject) => {
      device.once("message", (_, payload) => resolve([...payload]));
      setTimeout(() => reject(new Error(`a body of ${body.length} bytes did not return`)), 30_000);
    });
    await device.publishAsync("page/out", new Uint8Array(body), { qos: 1 });
    arrivals.push(await arrival);
  }
  await device.endAsync();
  await stomp.deactivate();
  return arrivals;
}
