//! Templates in states that the model lacks: a pod that never ends, and a member that answers without its data.

use ferrite_controller::{Controller, Decision, Facts, LASTING, Pod, Record, Stage, Step};
use ferrite_lifecycle::answer::{Answer, Starting};
use ferrite_membership::ClusterId;

fn crashed(template: &str) -> Pod {
    Pod {
        template: template.into(),
        is_current: template == "newest",
        has_crashed: true,
        ..Pod::default()
    }
}

/// Decides for these voters and a third one that hangs, after a long time without a leader.
fn decide(first: Pod, second: Pod) -> Decision {
    let third = Pod {
        stage: Stage::Running,
        has_crashed: false,
        ..crashed("good")
    };
    let facts = Facts {
        replicas: 3,
        template: "newest".into(),
        is_template_released: true,
        pods: (0..).zip([first, second, third]).collect(),
        ..Facts::default()
    };
    let record = Record {
        cluster_id: Some(ClusterId(1)),
        voters: (0..3).collect(),
        unproven: ["wrong".into()].into(),
        ..Record::default()
    };
    let mut controller = Controller::default();
    let record = controller.decide(&facts, Some(&record), LASTING).record;
    controller.decide(&facts, Some(&record), LASTING * 2)
}

#[test]
fn a_correction_reaches_the_pod_with_the_wrong_template_beside_a_dead_node() {
    let never_ends = Pod {
        is_terminating: true,
        ..crashed("good")
    };
    let never_starts = Pod {
        has_crashed: false,
        ..crashed("newest")
    };
    for on_dead_node in [never_ends, never_starts] {
        assert_eq!(
            decide(on_dead_node, crashed("wrong")).steps,
            [Step::Delete(1)]
        );
    }
}

#[test]
fn a_member_without_its_data_proves_no_template() {
    let outside = Pod {
        answer: Some(Answer::Starting(Starting::default())),
        stage: Stage::Running,
        has_crashed: false,
        ..crashed("newest")
    };
    let decision = decide(crashed("good"), outside);
    assert_eq!(decision.steps, []);
    assert!(decision.waits.concat().contains("no further pod"));
}
