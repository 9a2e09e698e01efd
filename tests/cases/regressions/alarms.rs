//! An alarm's member is an id like any other, also if it is the least or the greatest.

use pb::alarm_request::AlarmAction::{self, Activate, Deactivate, Get};
use testkit::client::{Client, pb, run};
use testkit::target::{Kind, Target};

#[test]
#[ignore = "tests/run compat"]
fn disarming_member_0_leaves_the_alarms_of_others() {
    for kind in Kind::Stoa(1).and_etcd() {
        let target = Target::start(kind, &[]).unwrap();
        let alarm = |action: AlarmAction, member_id| {
            let request = pb::AlarmRequest {
                action: action.into(),
                member_id,
                alarm: pb::AlarmType::Nospace.into(),
            };
            let answer = run(async {
                Client::connect(target.addr())
                    .await
                    .unwrap()
                    .alarm(&request)
                    .await
            });
            Vec::from_iter(answer.unwrap().alarms.iter().map(|it| it.member_id))
        };
        alarm(Activate, 0);
        alarm(Activate, u64::MAX);
        assert_eq!(alarm(Deactivate, 0), [0]);
        assert_eq!(alarm(Get, 0), [u64::MAX]);
    }
}
