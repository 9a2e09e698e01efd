//! How much of the disk's time the rewrites of page files take after a compaction.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use engine::env::MemoryDisk;
use futures::future::join;
use tests::sim::node::SimCore;
use tests::sim::tasks::{now, sleep};

use super::costs::{fill, on_node, put, shape};

const OPERATION: Duration = Duration::from_millis(5);
const LOOK_EVERY: Duration = Duration::from_millis(1);

/// The rewrites have ended once no page file was used for this long.
const QUIET: Duration = Duration::from_secs(3);

#[derive(Clone, Copy)]
struct Beside {
    puts: bool,
    defragmentation: bool,
}

/// The share of their time in which rewrites use the disk.
fn busy_share((cores, shards): (u16, u16), beside: Beside) -> f64 {
    on_node(shape(cores, shards), async move |cores, disk| {
        let core = &cores[0];
        let keys = || (0..6000).map(|n| format!("a/{n:05}"));
        fill(core, keys(), 4000).await;
        let outdated = keys().enumerate().filter(|it| it.0 % 3 > 0);
        fill(core, outdated.map(|it| it.1), 10).await;
        core.maintenance.defragment().await.unwrap();
        let running = count_operations(&disk);
        let upkeep = async {
            let maintenance = &core.maintenance;
            maintenance
                .compact(core.revision(), false, None)
                .await
                .unwrap();
            if beside.defragmentation {
                maintenance.defragment().await.unwrap();
            }
        };
        join(upkeep, watch_disk(core, &running, beside)).await.1
    })
}

/// Makes operations on page files slow, and counts those that run.
fn count_operations(disk: &MemoryDisk) -> Rc<Cell<u32>> {
    let running = Rc::new(Cell::new(0));
    let counter = running.clone();
    let delay = move || {
        let running = counter.clone();
        Box::pin(async move {
            running.update(|it| it + 1);
            sleep(OPERATION).await;
            running.update(|it| it - 1);
        }) as _
    };
    disk.delay_path("pages", Rc::new(delay));
    running
}

async fn watch_disk(core: &SimCore, running: &Cell<u32>, beside: Beside) -> f64 {
    let (mut looks, mut busy_at) = (Vec::new(), now());
    while now() < busy_at + QUIET {
        if running.get() > 0 {
            busy_at = now();
        }
        looks.push(running.get() > 0);
        if beside.puts && looks.len() % 10 == 0 {
            core.writes.put(&put("small", 10)).await.unwrap();
        }
        sleep(LOOK_EVERY).await;
    }
    let busy = Vec::from_iter((0..looks.len()).filter(|at| looks[*at]));
    // The last operations are those of the checkpoint that later removes the files.
    let busy = &busy[..busy.len() * 3 / 4];
    assert!(busy.len() > 50, "too little was rewritten");
    busy.len() as f64 / (busy[busy.len() - 1] - busy[0]) as f64
}

#[test]
fn rewrites_leave_most_of_the_disks_time_to_writes() {
    let beside = Beside {
        puts: true,
        defragmentation: false,
    };
    for layout in [(1, 1), (2, 8), (4, 4)] {
        let share = busy_share(layout, beside);
        assert!(share < 0.4, "{share} with {layout:?} cores and shards");
    }
}

#[test]
fn rewrites_do_not_pause_without_writes_or_while_somebody_waits() {
    for (puts, defragmentation) in [(false, false), (true, true)] {
        let beside = Beside {
            puts,
            defragmentation,
        };
        let share = busy_share((2, 8), beside);
        assert!(share > 0.6, "{share} with puts: {puts}");
    }
}
