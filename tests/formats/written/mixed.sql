-- The calls that wrote the ledger's rows: release, hour, job, action and options. See ../README.md.
--
-- 82f2043 3 interval-succeeded fails at_most_every=24h
-- 915f84b 27 interval-succeeded succeeds at_most_every=24h
-- 82f2043 3 interval-failed succeeds at_most_every=24h
-- 915f84b 28 interval-failed fails at_most_every=24h
-- 82f2043 27 keys fails once_for=failed
-- 915f84b 28 keys fails once_for=failed
-- 82f2043 3 period-succeeded succeeds once_per=24h offset=2h
-- 54a3d8e 27 period-succeeded succeeds once_per=24h offset=2h
-- 82f2043 27 period-made-due succeeds once_per=24h offset=2h
-- 54a3d8e 28 period-made-due make_due once_per=24h offset=2h
-- 82f2043 27 period-then-failed-key succeeds once_per=24h offset=2h
-- 54a3d8e 28 period-then-failed-key fails once_for=backfill
-- 82f2043 3 period-missed-then-key succeeds once_per=24h offset=2h
-- 54a3d8e 28 period-missed-then-key succeeds once_for=backfill
-- 54a3d8e 27 period-then-key succeeds once_per=24h offset=2h
-- 82f2043 28 period-then-key fails once_for=backfill
INSERT INTO named_lock_fences (name, token, checks) VALUES
    ('größe ', 2, 0),
    ('report', 3, 0);
INSERT INTO named_lock_ledger (job, job_key, runs, started_at, counts_from, ended_at, error, host, process_id, connection_id, tracked_run, attempt, succeeded_at, failures, key_lock, waived_run) VALUES
    ('interval-failed', '', 2, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 20583, 165, 1, 1, '2030-03-18 03:01:00.500000', 0, NULL, 16000000000000001),
    ('interval-succeeded', '', 2, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20579, 163, 1, 1, NULL, 1, NULL, 16000000000000001),
    ('keys', '', 2, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 20587, 167, 1, 1, NULL, 1, NULL, 24000000000000001),
    ('keys', 'failed', 2, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 20587, 167, 1, 1, NULL, 1, NULL, 24000000000000001),
    ('period-made-due', '', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20593, 170, 1, 1, '2030-03-19 03:01:00.500000', 0, NULL, 1),
    ('period-made-due', '#named-lock:period', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20593, 170, 1, 1, '2030-03-19 03:01:00.500000', 0, '86400000\07200000', 20000000000000001),
    ('period-missed-then-key', '', 2, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', NULL, 'vm', 20603, 175, 2, 1, '2030-03-19 04:01:00.500000', 0, NULL, 20000000000000001),
    ('period-missed-then-key', '#named-lock:period', 1, '2030-03-18 03:00:00.250000', '2030-03-18 03:00:00.250000', '2030-03-18 03:01:00.500000', NULL, 'vm', 20601, 174, 1, 1, '2030-03-18 03:01:00.500000', 0, '86400000\07200000', 20000000000000001),
    ('period-missed-then-key', 'backfill', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', NULL, 'vm', 20603, 175, 1, 1, '2030-03-19 04:01:00.500000', 0, NULL, NULL),
    ('period-succeeded', '', 2, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20591, 169, 2, 1, '2030-03-19 03:01:00.500000', 0, NULL, 20000000000000001),
    ('period-succeeded', '#named-lock:period', 1, '2030-03-18 03:00:00.250000', '2030-03-18 03:00:00.250000', '2030-03-18 03:01:00.500000', NULL, 'vm', 20589, 168, 1, 1, '2030-03-18 03:01:00.500000', 0, '86400000\07200000', 20000000000000001),
    ('period-then-failed-key', '', 2, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 20599, 173, 2, 1, '2030-03-19 03:01:00.500000', 1, NULL, 20000000000000001),
    ('period-then-failed-key', '#named-lock:period', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20597, 172, 1, 1, '2030-03-19 03:01:00.500000', 0, '86400000\07200000', 20000000000000001),
    ('period-then-failed-key', 'backfill', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 20599, 173, 1, 1, NULL, 1, NULL, NULL),
    ('period-then-key', '', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20605, 176, 1, 1, '2030-03-19 03:01:00.500000', 0, NULL, NULL),
    ('period-then-key', 'backfill', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 20644, 177, 1, 1, NULL, 1, NULL, 24000000000000001);
