"""The steps, in the order in which they run. A step is a function of a `Cluster` that raises an error if it fails."""

from . import controllers, faults, history, kubeadm, migration, objects, sizes, watch_cache

STEPS = {
    "kubeadm": kubeadm.preflight_accepts_the_store,
    "objects": objects.changes_are_stored_and_watched,
    "paging": objects.pages_show_one_revision,
    "events": objects.events_expire,
    "watch-cache": watch_cache.cache_serves_consistent_reads,
    "custom-resources": objects.custom_objects_live_as_long_as_their_definition,
    "sizes": sizes.objects_have_the_size_limit_of_etcd,
    "controllers": controllers.controllers_create_and_collect_pods,
    "killed-leader": faults.writes_survive_a_killed_leader,
    "frozen-leader": faults.writes_survive_a_frozen_leader,
    "switch": faults.writes_survive_a_switch_and_back,
    "restart": faults.writes_survive_a_restart_of_all_nodes,
    "history": history.continue_token_outlives_other_writes,
    "large": sizes.apiserver_restarts_with_a_large_resource,
    # This is the last step on the shared cluster, because it leaves an apiserver that compacts every few seconds.
    "compaction": history.compaction_expires_old_versions,
    "migration": migration.apiserver_continues_after_an_import,
    "scale": sizes.many_objects_survive_a_restart_of_everything,
}

NEED_QUORATE = {"switch", "migration"}
START_THEIR_OWN_CLUSTER = {"migration", "scale"}
