//! Draws the fates of a message, and reads the headline back.

use super::*;
use proptest::prelude::*;
use quorate_client::v1::PeekState;

/// The fate of the message in one queue.
#[derive(Clone, Debug)]
enum Fate {
    Acked,
    AutoAcked,
    Dropped(&'static str),
    Waits(PeekState),
    /// The journal lacks its end.
    Unknown,
    /// It dies, and stays in the queue as a dead letter.
    Kept(&'static str),
    /// It dies, and a user sends it through the same queue again.
    Retried(&'static str, Box<Fate>),
    /// It dies, and continues in a dead-letter queue.
    Moved(&'static str, Box<Fate>),
    /// It dies, and a user returns it from the dead-letter queue.
    Returned(&'static str, Box<Fate>),
}

/// A statement about one queue. The order of the variants is the order in which a headline must make them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    Died(String),
    Dropped(String),
    DeadLetter,
    Waits(String),
    Acked,
    AutoAcked,
    Queued,
}

/// The events of a story, and the claims that are true of it.
#[derive(Default)]
struct Model {
    past: Vec<v1::TraceEvent>,
    present: Vec<v1::TraceEvent>,
    claims: BTreeSet<(Claim, String)>,
}

fn fate() -> impl Strategy<Value = Fate> {
    let death = || prop::sample::select(&["rejected", "expired", "delivery_limit"][..]);
    let end = prop_oneof![
        Just(Fate::Acked),
        Just(Fate::AutoAcked),
        Just(Fate::Unknown),
        prop::sample::select(&["rejected", "expired", "purged", "over_limit"][..]).prop_map(Fate::Dropped),
        prop::sample::select(&[PeekState::Ready, PeekState::Leased][..]).prop_map(Fate::Waits),
        death().prop_map(Fate::Kept),
    ];

    end.prop_recursive(3, 3, 1, move |next| {
        prop_oneof![
            (death(), next.clone()).prop_map(|(cause, next)| Fate::Retried(cause, next.into())),
            (death(), next.clone()).prop_map(|(cause, next)| Fate::Returned(cause, next.into())),
            (death(), next).prop_map(|(cause, next)| Fate::Moved(cause, next.into())),
        ]
    })
}

fn event(kind: Kind, queue: &str, cause: &str) -> v1::TraceEvent {
    v1::TraceEvent {
        kind: kind.into(),
        at_ms: 1,
        topic: "orders".to_owned(),
        queue: queue.to_owned(),
        cause: cause.to_owned(),
        ..Default::default()
    }
}

impl Model {
    fn of(fates: &[Fate]) -> Self {
        let mut model = Self { past: vec![event(Kind::Published, "", "")], ..Self::default() };

        for (number, fate) in fates.iter().enumerate() {
            model.enter(&format!("q{number}"), fate);
        }
        if fates.is_empty() {
            model.past.push(event(Kind::Declined, "", "unrouted"));
            model.claims.insert((Claim::Dropped("no binding matched".to_owned()), "orders".to_owned()));
        }
        model
    }

    fn enter(&mut self, queue: &str, fate: &Fate) {
        self.past.push(event(Kind::Enqueued, queue, ""));

        if let Fate::Kept(cause)
        | Fate::Retried(cause, _)
        | Fate::Moved(cause, _)
        | Fate::Returned(cause, _) = fate
        {
            self.past.push(event(Kind::DeadLettered, queue, cause));
            self.claims.insert((
                Claim::Died(quorate_client::trace::format_cause(cause).to_owned()),
                queue.to_owned(),
            ));
        }

        let claim = match fate {
            Fate::Acked | Fate::AutoAcked => {
                let is_auto_acked = matches!(fate, Fate::AutoAcked);
                self.past.push(v1::TraceEvent { is_auto_acked, ..event(Kind::Removed, queue, "acked") });
                if is_auto_acked { Claim::AutoAcked } else { Claim::Acked }
            }
            Fate::Dropped(cause) => {
                self.past.push(event(Kind::Removed, queue, cause));
                Claim::Dropped(quorate_client::trace::format_cause(cause).to_owned())
            }
            Fate::Waits(state) => {
                self.wait(queue, *state);
                Claim::Waits(
                    if *state == PeekState::Ready { "waiting for a consumer" } else { "held unacked" }
                        .to_owned(),
                )
            }
            Fate::Kept(_) => {
                self.wait(queue, PeekState::Dead);
                Claim::DeadLetter
            }
            Fate::Unknown => Claim::Queued,
            Fate::Retried(_, next) => {
                self.past.push(event(Kind::Redriven, queue, ""));
                return self.enter(queue, next);
            }
            Fate::Returned(_, next) => {
                let holder = format!("{queue}-returned");
                self.past
                    .extend([event(Kind::Enqueued, &holder, ""), event(Kind::Removed, &holder, "moved")]);
                return self.enter(queue, next);
            }
            Fate::Moved(_, next) => {
                self.past.extend([event(Kind::Removed, queue, "moved"), event(Kind::Forwarded, "", "")]);
                return self.enter(&format!("{queue}-failed"), next);
            }
        };
        self.claims.insert((claim, queue.to_owned()));
    }

    fn wait(&mut self, queue: &str, state: PeekState) {
        let status = Some(v1::MessageStatus { state: state.into(), ..Default::default() });

        self.present.push(v1::TraceEvent { at_ms: 0, status, ..event(Kind::Waiting, queue, "") });
    }

    fn headline(&self) -> String {
        let story = v1::MessageStory { events: [&self.past[..], &self.present].concat(), omitted_events: 0 };
        let is_dead = |event: &v1::TraceEvent| {
            event.status.as_ref().is_some_and(|status| status.state() == PeekState::Dead)
        };

        describe_fate(&story, &Wording { is_dead_letter: &is_dead, format_time: &|_| String::new() })
    }
}

/// The claim of one sentence, and the text that names its places.
fn parse(sentence: &str) -> (Claim, &str) {
    if let Some(places) = sentence.strip_prefix("It is a dead letter in ") {
        return (Claim::DeadLetter, places);
    }
    if let Some(places) = sentence.strip_suffix(" acknowledged it") {
        return (Claim::Acked, places);
    }
    if let Some(places) = sentence.strip_suffix(" sent it without waiting for an ack") {
        return (Claim::AutoAcked, places);
    }

    let (places, phrase) =
        sentence.strip_prefix("In ").and_then(|rest| rest.split_once(", it ")).expect(sentence);
    let claim = match phrase.split_once(": ") {
        Some(("was dead-lettered", cause)) => Claim::Died(cause.to_owned()),
        Some(("was dropped", cause)) => Claim::Dropped(cause.to_owned()),
        _ if phrase == "was queued" => Claim::Queued,
        _ => Claim::Waits(phrase.strip_prefix("is ").expect(sentence).to_owned()),
    };
    (claim, places)
}

proptest! {
    #[test]
    fn headline_states_every_fate_and_contradicts_no_event(fates in prop::collection::vec(fate(), 0..6)) {
        let model = Model::of(&fates);
        let headline = model.headline();
        let sentences = Vec::from_iter(headline.trim_end_matches('.').split(". ").map(parse));

        for (claim, places) in &sentences {
            let true_of = Vec::from_iter(model.claims.iter().filter(|(known, _)| known == claim).map(|(_, queue)| queue));
            let expected = if true_of.len() > 3 { format!("{} queues", true_of.len()) } else { join_with_and(true_of) };
            prop_assert_eq!(*places, &expected, "{}", &headline);
        }
        for (claim, _) in &model.claims {
            prop_assert!(sentences.iter().any(|(stated, _)| stated == claim), "{headline} lacks {claim:?}");
        }

        let is_death = sentences.iter().map(|(claim, _)| matches!(claim, Claim::Died(_)));
        prop_assert!(is_death.rev().is_sorted(), "{headline} names something before a death");
    }

    #[test]
    fn headline_has_the_fate_of_each_message(messages in prop::collection::vec(prop::collection::vec(fate(), 0..2), 2..4)) {
        let fates = Vec::from_iter(messages.iter().map(|fates| Model::of(fates).headline()));
        let headline = describe_fates(&fates);

        for (fate, number) in fates.iter().zip(1..) {
            let is_stated = headline.split("Message").any(|part| {
                part.split_once(": ").is_some_and(|(numbers, text)| numbers.contains(&number.to_string()) && text.trim() == fate)
            });
            prop_assert!(is_stated, "{headline} lacks message {number}: {fate}");
        }
    }
}
