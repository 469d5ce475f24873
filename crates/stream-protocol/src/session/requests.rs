//! Serves the requests of an open connection, and tracks those that the host has yet to complete.
//!
//! Queries run concurrently, so that a stream without a leader delays no other. A request that
//! creates or deletes a stream completes before the next one starts.

use super::{NAME_MAX, Phase, Session};
use crate::frame::client::ClientRequest;
use crate::frame::wire::{FrameWriter, RequestId};
use crate::frame::{ResponseCode, key};
use crate::host::{Host, Permission, Reply, Request, StreamKey, StreamStats};
use std::collections::BTreeMap;

/// Maximum requests in progress. Input waits while there are this many.
const PENDING_MAX: usize = 1024;
/// Maximum streams in one Metadata request. Each may be a question to an authorization backend.
pub(super) const METADATA_STREAMS_MAX: usize = 10_000;
/// The broker reference of a stream without a leader.
const NO_LEADER: u16 = 0xffff;
/// The offset type for an absolute offset.
const OFFSET_TYPE_ABSOLUTE: u16 = 4;

/// The requests that the host has yet to complete.
#[derive(Default)]
pub(super) struct Requests {
    /// By ticket. StoreOffset has no response, and so no id.
    pending: BTreeMap<u64, Option<RequestId>>,
    /// The ticket of a request that changes definitions.
    exclusive: Option<u64>,
}

impl Requests {
    pub(super) fn has_room(&self) -> bool {
        self.exclusive.is_none() && self.pending.len() < PENDING_MAX
    }
}

impl Session {
    pub(super) fn serve(
        &mut self,
        id: RequestId,
        request: ClientRequest<'_>,
        host: &mut impl Host,
    ) {
        match request {
            ClientRequest::DeclarePublisher {
                id: publisher,
                reference,
                stream,
            } => {
                let result = self.declare_publisher(publisher, reference, stream, host);
                self.write_reply(id, result.map(|()| Reply::Done));
            }
            ClientRequest::DeletePublisher { id: publisher } => {
                let result = self.publishers.remove(publisher);
                self.write_reply(id, result.map(|()| Reply::Done));
            }
            ClientRequest::Subscribe(subscribe) => {
                if let Err(code) = self.subscribe(id, subscribe, host) {
                    self.respond(id, code);
                }
            }
            ClientRequest::Unsubscribe { id: subscription } => {
                let ended =
                    self.end_subscriptions(|candidate| candidate.key.id == subscription, host);
                self.respond(
                    id,
                    ended.map_or(ResponseCode::SubscriptionNotFound, |_| ResponseCode::Ok),
                );
            }
            ClientRequest::QueryPublisherSequence { reference, stream } => {
                self.query(id, stream, host, |stream| {
                    Request::PublisherSequence(stream, reference.to_owned())
                });
            }
            ClientRequest::QueryOffset { name, stream } => {
                self.query(id, stream, host, |stream| {
                    Request::StoredOffset(stream, name.to_owned())
                });
            }
            ClientRequest::StreamStats { stream } => self.query(id, stream, host, Request::Stats),
            ClientRequest::ResolveOffsetSpec { stream, start } => {
                self.query(id, stream, host, |stream| Request::Resolve(stream, start));
            }
            ClientRequest::Create { stream, arguments } => {
                let name = stream.to_owned();
                self.change(id, Request::Create { name, arguments }, host);
            }
            ClientRequest::Delete { stream } => {
                self.change(id, Request::Delete(stream.to_owned()), host)
            }
            ClientRequest::CreateSuperStream {
                name,
                partitions,
                binding_keys,
                arguments,
            } => {
                if partitions.len() != binding_keys.len() {
                    return self.write_reply(id, Err(ResponseCode::PreconditionFailed));
                }
                let pairs = partitions.into_iter().zip(binding_keys);
                let partitions = pairs
                    .map(|(name, key)| (name.to_owned(), key.to_owned()))
                    .collect();
                let name = name.to_owned();
                self.change(
                    id,
                    Request::CreateSuperStream {
                        name,
                        partitions,
                        arguments,
                    },
                    host,
                );
            }
            ClientRequest::DeleteSuperStream { name } => {
                self.change(id, Request::DeleteSuperStream(name.to_owned()), host)
            }
            ClientRequest::Metadata { streams } if streams.len() > METADATA_STREAMS_MAX => {
                let reason =
                    format!("a metadata request names over {METADATA_STREAMS_MAX} streams");
                self.fail(ResponseCode::PreconditionFailed, reason, host);
            }
            ClientRequest::Metadata { streams } => self.describe_streams(id, &streams, host),
            ClientRequest::Route { key, super_stream } => {
                let allowed = host.check_super_stream(super_stream, Permission::Write);
                self.list_streams(id, allowed.and_then(|()| host.route(super_stream, key)))
            }
            ClientRequest::Partitions { super_stream } => {
                let allowed = host.check_super_stream(super_stream, Permission::ReadOrWrite);
                self.list_streams(id, allowed.and_then(|()| host.partitions(super_stream)))
            }
            ClientRequest::ExchangeCommandVersions(versions) => {
                self.exchange_versions(id, &versions)
            }
        }
    }

    /// Stores an offset. The protocol has no response, so failures are silent.
    pub(super) fn store_offset(
        &mut self,
        name: &str,
        stream: &str,
        offset: u64,
        host: &mut impl Host,
    ) {
        if (1..=NAME_MAX).contains(&name.len())
            && let Ok(stream) = host.find_stream(stream, Permission::Read)
        {
            self.start_request(
                None,
                Request::StoreOffset(stream, name.to_owned(), offset),
                host,
            );
        }
    }

    fn query(
        &mut self,
        id: RequestId,
        stream: &str,
        host: &mut impl Host,
        request: impl FnOnce(StreamKey) -> Request,
    ) {
        match host.find_stream(stream, Permission::Read) {
            Ok(stream) => {
                self.start_request(Some(id), request(stream), host);
            }
            Err(code) => self.write_reply(id, Err(code)),
        }
    }

    fn change(&mut self, id: RequestId, request: Request, host: &mut impl Host) {
        self.requests.exclusive = Some(self.start_request(Some(id), request, host));
    }

    fn start_request(
        &mut self,
        id: Option<RequestId>,
        request: Request,
        host: &mut impl Host,
    ) -> u64 {
        let ticket = self.next_serial();
        self.requests.pending.insert(ticket, id);
        host.request(ticket, request);
        ticket
    }

    /// Completes the request that the host received with `ticket`.
    pub fn reply(&mut self, ticket: u64, result: Result<Reply, ResponseCode>) {
        self.requests
            .exclusive
            .take_if(|exclusive| *exclusive == ticket);
        if let Some(Some(id)) = self.requests.pending.remove(&ticket)
            && matches!(self.phase, Phase::Running | Phase::Ending)
        {
            self.write_reply(id, result);
        }
    }

    /// Writes a response. Clients expect its fields even after an error.
    fn write_reply(&mut self, id: RequestId, result: Result<Reply, ResponseCode>) {
        let mut frame = self.respond(id, result.err().unwrap_or(ResponseCode::Ok));
        let number = if let Ok(Reply::Number(number)) = result {
            number
        } else {
            0
        };
        match (id.key, result) {
            (key::QUERY_OFFSET | key::QUERY_PUBLISHER_SEQUENCE, _) => {
                frame.u64(number);
            }
            (key::RESOLVE_OFFSET_SPEC, _) => {
                frame.u16(OFFSET_TYPE_ABSOLUTE).u64(number);
            }
            (key::STREAM_STATS, Ok(Reply::Stats(stats))) => write_stats(&mut frame, stats),
            (key::STREAM_STATS, _) => {
                frame.u32(0);
            }
            _ => {}
        }
    }

    /// Answers Metadata. Every node serves every stream, so this node names itself as the leader,
    /// and the client stays with the address that it could reach.
    fn describe_streams(&mut self, id: RequestId, streams: &[&str], host: &impl Host) {
        let mut frame = FrameWriter::new(&mut self.out, id.key | key::RESPONSE);
        frame
            .u32(id.correlation)
            .array(&[&self.config], |frame, config| {
                frame
                    .u16(0)
                    .string(&config.advertised_host)
                    .u32(config.advertised_port.into());
            });
        frame.array(streams, |frame, name| {
            match host.find_stream(name, Permission::ReadOrWrite) {
                Ok(_) => frame.string(name).code(ResponseCode::Ok).u16(0),
                Err(code) => frame.string(name).code(code).u16(NO_LEADER),
            };
            // No replicas.
            frame.u32(0);
        });
    }

    fn list_streams(&mut self, id: RequestId, streams: Result<Vec<String>, ResponseCode>) {
        let code = streams
            .as_ref()
            .map_or_else(|code| *code, |_| ResponseCode::Ok);
        self.respond(id, code).strings(&streams.unwrap_or_default());
    }

    fn exchange_versions(&mut self, id: RequestId, versions: &[(u16, u16)]) {
        if versions
            .iter()
            .any(|(key, newest)| *key == key::DELIVER && *newest >= 2)
        {
            self.deliver_version = 2;
        }
        self.respond(id, ResponseCode::Ok)
            .array(&key::ADVERTISED, |frame, key| {
                frame.u16(*key).u16(1).u16(key::newest_version(*key));
            });
    }
}

fn write_stats(frame: &mut FrameWriter<'_>, stats: Option<StreamStats>) {
    let values = [
        ("first_chunk_id", stats.map(|stats| stats.first_offset)),
        (
            "committed_chunk_id",
            stats.map(|stats| stats.last_chunk_offset),
        ),
        ("last_chunk_id", stats.map(|stats| stats.last_chunk_offset)),
        ("committed_offset", stats.map(|stats| stats.last_offset)),
    ];
    frame.array(&values, |frame, (name, value)| {
        frame
            .string(name)
            .u64(value.unwrap_or((-1i64).cast_unsigned()));
    });
}
