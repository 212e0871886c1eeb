//! Gangs in named networks, and jobs on idle resources.

use super::Desk;

#[tokio::test]
async fn the_members_of_a_gang_meet_in_a_named_network() {
    let Some(desk) = Desk::start("the_members_of_a_gang_meet_in_a_named_network", &[]).await else { return };
    desk.push("[ $RANK = 1 ] || exec busybox nc -l -p $MASTER_PORT -e echo hello; until sleep 1 | busybox nc $MASTER_ADDR $MASTER_PORT | grep hello; do :; done");
    desk.ok("proffer network create lab --role eng; proffer job create eng/pair --gang 2 --network lab --image $IMAGE").await;
    desk.ok("proffer job run eng/pair --wait").await;
}

#[tokio::test]
async fn a_revocable_job_runs_on_a_full_agent() {
    let Some(desk) = Desk::start(
        "a_revocable_job_runs_on_a_full_agent",
        &["--agent-flag=--oversubscribe", "--agent-flag=--oversubscribe-window=3s"],
    )
    .await
    else {
        return;
    };
    desk.ok("proffer service run eng/idle --cpus 4 --mem 2GiB --wait -- sleep 3600").await;
    desk.says("proffer job create eng/extra --revocable -- echo borrowed; proffer -q job run eng/extra --wait; proffer logs eng/extra", 0, "borrowed").await;
}
