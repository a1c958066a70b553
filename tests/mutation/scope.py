"""The mutated files under zraft/, each with the tests under tests/unit/ that run against its mutants.

The first failure ends a run, so fast and specific tests come first. Omitting a test can only lower the score.
"""

SCOPE = {
    # permissions
    "auth/access.py protocol/kinds.py": """
        auth/test_access.py actors/test_frontend_authorization.py auth/test_permitted_requests.py""",
    "statemachine/authorization.py protocol/permissions.py": """
        auth/test_permitted_requests.py statemachine/test_permissions.py""",
    # quota
    "statemachine/quota.py": """statemachine/test_quota_boundaries.py statemachine/test_quota.py
        statemachine/test_application_quotas.py""",
    "actors/consensus/quotas.py": "actors/test_quotas.py actors/test_consensus_members.py",
    # sessions
    "statemachine/sessions.py": """
        statemachine/test_session_table.py statemachine/test_sessions.py statemachine/test_set_groups.py
        statemachine/test_quota.py statemachine/test_snapshot_encoder.py""",
    # scheduling
    "flow/scheduler.py flow/windows.py flow/costs.py flow/fair_queue.py": """
        flow/test_scheduler.py flow/test_peer_window.py actors/test_group_commit.py actors/test_frontend_overload.py
        actors/test_frontend_authorization.py actors/test_long_reads.py client/test_core_backpressure.py""",
    # watchdog
    "bus/watchdog.py bus/supervisor.py": "bus/test_watchdog.py bus/test_supervisor.py",
    # storage recovery
    "storage/log/opening.py": """
        storage/test_wal_recovery.py storage/test_wal.py storage/test_wal_corruption.py storage/test_wal_compaction.py
        storage/test_wal_faults.py""",
    "storage/snapshots/store.py": "storage/test_snapshot_store.py storage/test_snapshot_crash.py",
    # replicated objects
    "recipes/replicated/*.py": """
        recipes/test_replicated_replica.py recipes/test_replicated_in_virtual_time.py
        recipes/test_replicated_values.py recipes/test_replicated_model.py recipes/test_replicated_deploys.py
        recipes/test_replicated_failures.py recipes/test_replicated_transfer.py recipes/test_replicated_threads.py
        recipes/test_replicated_checkpoints_in_virtual_time.py recipes/test_replicated.py
        recipes/test_replicated_checkpoints.py""",
}
