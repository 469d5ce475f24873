//! Tests of virtual host metadata over HTTP, against a real node.

use crate::common::ready;
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread")]
async fn vhost_metadata_can_be_read_and_updated() {
    let api = ready().await;
    let plain = api.get("vhosts/%2F").await;
    assert_eq!(plain["default_queue_type"], "classic");
    assert_eq!(
        (&plain["description"], &plain["tags"]),
        (&json!(""), &json!([]))
    );
    let fields =
        json!({"description": "Orders", "tags": "eu,production", "default_queue_type": "quorum"});
    assert_eq!(api.put("vhosts/v", fields).await, 201);
    let vhost = api.get("vhosts/v").await;
    let metadata = json!({"description": "Orders", "tags": ["eu", "production"], "default_queue_type": "quorum"});
    assert_eq!(vhost["metadata"], metadata);
    for key in ["description", "tags", "default_queue_type"] {
        assert_eq!(vhost[key], metadata[key], "{key}");
    }
    // Fields omitted from the body keep their values.
    assert_eq!(api.put("vhosts/v", json!({})).await, 204);
    assert_eq!(api.get("vhosts/v").await["metadata"], metadata);
    let other = json!({"description": "Stock", "default_queue_type": "undefined"});
    assert_eq!(api.put("vhosts/v", other).await, 204);
    assert_eq!(
        api.get("vhosts/v").await["metadata"],
        json!({"description": "Stock", "tags": ["eu", "production"], "default_queue_type": "classic"})
    );
    let listed = api.get("vhosts").await;
    assert_eq!(listed[1]["description"], "Stock");
    for bad in [
        json!({"default_queue_type": "ring"}),
        json!({"description": 5}),
        json!({"tags": [1]}),
    ] {
        api.put_expecting_400("vhosts/v", bad.clone()).await;
        api.put_expecting_400("vhosts/none", bad).await;
    }
    assert_eq!(
        api.try_get("vhosts/none").await.0,
        404,
        "the virtual host is not created"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn default_queue_type_applies_to_new_queues_and_survives_export() {
    let api = ready().await;
    let queue = || json!({"durable": true});
    assert_eq!(api.put("vhosts/v", json!({})).await, 201);
    assert_eq!(api.put("queues/v/old", queue()).await, 201);
    let quorum = json!({"default_queue_type": "quorum"});
    assert_eq!(api.put("vhosts/v", quorum).await, 204);
    assert_eq!(api.put("queues/v/new", queue()).await, 201);
    let auto_delete = json!({"durable": true, "auto_delete": true});
    assert_eq!(api.put("queues/v/passing", auto_delete).await, 201);
    let kinds = async || {
        let mut kinds = Vec::new();
        for name in ["old", "new", "passing"] {
            let queue = api.get(&format!("queues/v/{name}")).await;
            kinds.push(queue["type"].clone());
        }
        kinds
    };
    let expected = ["classic", "quorum", "classic"].map(Value::from);
    assert_eq!(kinds().await, expected);
    assert_eq!(
        api.get("queues/v/new").await["arguments"],
        json!({"x-queue-type": "quorum"})
    );
    let found = api.put_expecting_400("queues/v/old", queue()).await;
    assert!(found.contains("inequivalent arg 'x-queue-type'"), "{found}");

    let exported = api.get("definitions").await;
    let vhosts = exported["vhosts"].as_array().unwrap();
    let vhost = vhosts.iter().find(|vhost| vhost["name"] == "v").unwrap();
    assert_eq!(vhost["default_queue_type"], "quorum");
    assert_eq!(vhost["metadata"]["default_queue_type"], "quorum");
    let (status, _, response) = api.post("definitions", exported.clone()).await;
    assert_eq!(
        status, 204,
        "import over the existing virtual host: {response}"
    );
    assert_eq!(api.delete("vhosts/v").await, 204);
    let (status, _, response) = api.post("definitions", exported).await;
    assert_eq!(
        status, 204,
        "import after deleting the virtual host: {response}"
    );
    assert_eq!(kinds().await, expected);
    assert_eq!(api.get("vhosts/v").await["default_queue_type"], "quorum");

    // Older RabbitMQ exports have the type only under `metadata`. It applies to their queues too.
    let older = json!({
        "vhosts": [{"name": "w", "limits": [], "metadata": {"description": "d", "tags": ["t"], "default_queue_type": "quorum"}}],
        "queues": [{"name": "q", "vhost": "w", "durable": true, "auto_delete": false, "arguments": {}}],
    });
    assert_eq!(api.post("definitions", older).await.0, 204);
    assert_eq!(api.get("queues/w/q").await["type"], "quorum");
    assert_eq!(api.get("vhosts/w").await["tags"], json!(["t"]));
    let bad = json!({"vhosts": [{"name": "x", "default_queue_type": "none"}]});
    assert_eq!(api.post("definitions", bad).await.0, 400);
}

#[tokio::test(flavor = "multi_thread")]
async fn protected_vhost_cannot_be_deleted() {
    let api = ready().await;
    let protection = "vhosts/v/deletion/protection";
    assert_eq!(api.put("vhosts/v", json!({})).await, 201);
    assert_eq!(api.get("vhosts/v").await["protected_from_deletion"], false);
    assert_eq!(api.post(protection, json!({})).await.0, 204);
    assert_eq!(api.delete("vhosts/v").await, 412);
    let vhost = api.get("vhosts/v").await;
    assert_eq!(vhost["protected_from_deletion"], true);
    assert_eq!(vhost["metadata"]["protected_from_deletion"], true);
    assert_eq!(
        api.get("parameters").await,
        json!([]),
        "the internal parameter is hidden"
    );
    // Fields omitted from the body keep their values.
    let fields = json!({"description": "Orders"});
    assert_eq!(api.put("vhosts/v", fields).await, 204);
    assert_eq!(api.delete("vhosts/v").await, 412);

    let exported = api.get("definitions").await;
    assert_eq!(api.delete(protection).await, 204);
    assert_eq!(api.delete("vhosts/v").await, 204);
    let (status, _, report) = api.post("definitions?report=true", exported).await;
    assert_eq!(
        (status, &report["without_effect"], &report["parameters"]),
        (200, &json!([]), &json!(0))
    );
    assert_eq!(
        (&report["creates"]["vhosts"], &report["changes"]["vhosts"]),
        (&json!(1), &json!(0))
    );
    assert_eq!(api.delete("vhosts/v").await, 412);
    let deletable = json!({"protected_from_deletion": false});
    assert_eq!(api.put("vhosts/v", deletable).await, 204);
    assert_eq!(api.delete("vhosts/v").await, 204);
    assert_eq!(api.post(protection, json!({})).await.0, 404);
}
