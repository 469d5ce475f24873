//! Tests of the waits and retries in the actions that all protocols share.

use crate::host::{FakeHost, queue_ref, session_id};
use warren_model::command::Destination;
use warren_model::{Command, CommandOutcome, Refusal};
use warren_session_host::{
    Action, Completion, DeclareMode, HostReply, HostRequest, Operation, QueueDeclaration,
    QueueStatus, Step,
};

type Progress = Step<Result<Completion, Refusal>>;

const APPLIED: HostReply = HostReply::Outcome(CommandOutcome::Done);
const AUTHORIZE: Progress = Step::Request(HostRequest::Authorize);
const BARRIER: Progress = Step::Request(HostRequest::Propose(Command::Barrier));

struct Run {
    host: FakeHost,
    operation: Operation,
}

impl Run {
    fn new(actions: impl IntoIterator<Item = Action>) -> Self {
        Self {
            host: FakeHost::default(),
            operation: Operation::new(actions),
        }
    }

    fn advance(&mut self, reply: impl Into<Option<HostReply>>) -> Progress {
        self.operation
            .advance(reply.into(), &mut self.host)
            .unwrap()
    }

    fn add_queue(&mut self) {
        self.host.queues.insert("q".into(), queue_ref(1));
    }
}

fn declare(mode: DeclareMode) -> Action {
    Action::DeclareQueue(QueueDeclaration::new("/", "q".into(), session_id(), mode))
}

fn is_declaration(step: Progress) -> bool {
    matches!(
        step,
        Step::Request(HostRequest::Propose(Command::DeclareQueue(_)))
    )
}

fn asks_leader() -> Progress {
    Step::Request(HostRequest::EarlyCount(queue_ref(1)))
}

fn existing() -> Progress {
    Step::Done(Ok(Completion::Queue(QueueStatus {
        name: "q".into(),
        ..QueueStatus::default()
    })))
}

#[test]
fn lookup_waits_for_lease_and_backend_without_repeating_earlier_actions() {
    let mut run = Run::new([Action::Barrier, Action::PurgeQueue("q".into())]);
    run.add_queue();
    (run.host.lacks_lease, run.host.is_undecided) = (true, true);
    assert_eq!(run.advance(None), BARRIER);
    assert_eq!(run.advance(APPLIED), Step::AwaitLease);
    run.host.lacks_lease = false;
    assert_eq!(run.advance(None), AUTHORIZE);
    run.host.is_undecided = false;
    let purge = HostRequest::Purge(queue_ref(1));
    assert_eq!(run.advance(HostReply::Done), Step::Request(purge));
    let purged = Step::Done(Ok(Completion::Removed(3)));
    assert_eq!(run.advance(HostReply::MessageCount(3)), purged);
}

#[test]
fn final_refusal_skips_later_actions() {
    let mut run = Run::new([Action::CheckRead("secret".into()), Action::Barrier]);
    assert!(matches!(run.advance(None), Step::Done(Err(refusal)) if refusal.code == 403));
}

#[test]
fn queue_of_a_failed_node_is_declared_again_even_if_the_permission_expires_meanwhile() {
    for mode in [DeclareMode::Uncounted, DeclareMode::IfMissing] {
        let mut run = Run::new([declare(mode)]);
        run.add_queue();
        run.host.depends_on_others = true;
        let cleanup = HostRequest::AwaitCleanup(Destination::Queue("q".into()));
        assert_eq!(run.advance(None), Step::Request(cleanup));
        run.host.queues.clear();
        run.host.is_undecided = true;
        assert_eq!(run.advance(HostReply::Done), AUTHORIZE);
        run.host.is_undecided = false;
        assert!(is_declaration(run.advance(HostReply::Done)));
    }
}

#[test]
fn existing_queue_is_accepted_once_all_nodes_know_it() {
    let mut run = Run::new([declare(DeclareMode::IfMissing)]);
    run.add_queue();
    run.host.is_ahead = true;
    assert_eq!(run.advance(None), BARRIER);
    assert_eq!(run.advance(APPLIED), asks_leader());
    let counts = HostReply::Counts {
        messages: 0,
        consumers: 0,
    };
    assert_eq!(run.advance(counts), existing());
}

#[test]
fn queue_that_its_leader_deletes_is_declared_again_with_a_permission_check() {
    let mut run = Run::new([declare(DeclareMode::IfMissing)]);
    run.add_queue();
    assert_eq!(run.advance(None), asks_leader());
    assert_eq!(
        run.advance(HostReply::Refused(Refusal::queue_deleted())),
        BARRIER
    );
    run.host.queues.clear();
    run.host.is_undecided = true;
    assert_eq!(run.advance(APPLIED), AUTHORIZE);
    run.host.is_undecided = false;
    assert!(is_declaration(run.advance(HostReply::Done)));
}

#[test]
fn lookup_follows_a_pending_deletion() {
    let mut run = Run::new([Action::DescribeQueue("q".into())]);
    run.add_queue();
    run.host.is_ahead = true;
    assert_eq!(run.advance(None), BARRIER);
    run.host.queues.clear();
    assert!(matches!(run.advance(APPLIED), Step::Done(Err(refusal)) if refusal.code == 404));
}

#[test]
fn refused_declaration_succeeds_only_if_a_concurrent_one_has_won() {
    let refusal = Refusal::precondition_failed("inequivalent");
    for (has_won, expected) in [
        (true, asks_leader()),
        (false, Step::Done(Err(refusal.clone()))),
    ] {
        let mut run = Run::new([declare(DeclareMode::IfMissing)]);
        assert!(is_declaration(run.advance(None)));
        let refused = HostReply::Outcome(CommandOutcome::Refused(refusal.clone()));
        assert_eq!(run.advance(refused), BARRIER);
        if has_won {
            run.add_queue();
        }
        assert_eq!(run.advance(APPLIED), expected);
    }
}
