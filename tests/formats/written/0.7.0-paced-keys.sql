-- The calls that wrote the ledger's rows: release, hour, job, action and options. See ../README.md.
--
-- 0.7.0 27 period-key-succeeded succeeds once_per=24h offset=2h
-- 0.7.0 29 period-key-succeeded succeeds once_for=backfill at_most_every=1h
-- 0.7.0 27 period-key-failed succeeds once_per=24h offset=2h run_transaction
-- 0.7.0 29 period-key-failed fails once_for=backfill at_most_every=1h max_attempts=1
-- 0.7.0 27 period-key-abandoned succeeds once_per=24h offset=2h run_transaction
-- 0.7.0 29 period-key-abandoned exits once_for=backfill at_most_every=1h run_transaction
-- 0.7.0 3 period-key-only succeeds once_per=24h offset=2h
-- 0.7.0 29 period-key-only succeeds once_for=backfill at_most_every=1h run_transaction
-- 0.7.0 27 period-failed fails once_per=24h offset=2h max_attempts=1
-- 0.7.0 29 period-failed succeeds once_for=backfill at_most_every=1h
-- 0.7.0 27 period-repeated succeeds once_per=24h offset=2h
-- 0.7.0 28 period-repeated allow_repeat
-- 0.7.0 29 period-repeated succeeds once_for=backfill at_most_every=1h
-- 0.7.0 27 interval-key-succeeded succeeds at_most_every=1h
-- 0.7.0 29 interval-key-succeeded succeeds once_for=a at_most_every=1h run_transaction
-- 0.7.0 23 keys succeeds once_for=succeeded at_most_every=1h run_transaction
-- 0.7.0 25 keys fails once_for=made-due at_most_every=1h max_attempts=1
-- 0.7.0 26 keys make_due once_for=made-due at_most_every=1h
-- 0.7.0 27 keys fails once_for=committed at_most_every=1h run_transaction commits
-- 0.7.0 28 keys fails once_for=failed at_most_every=1h run_transaction
-- 0.7.0 29 keys exits once_for=abandoned at_most_every=1h run_transaction
INSERT INTO named_lock_fences (name, token, checks) VALUES
    ('größe ', 2, 0),
    ('report', 3, 0);
INSERT INTO named_lock_ledger (job, job_key, runs, started_at, counts_from, ended_at, error, host, process_id, connection_id, tracked_run, attempt, succeeded_at, failures, key_lock, waived_run) VALUES
    ('interval-key-succeeded', '', 2, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', '2030-03-19 05:01:00.500000', NULL, 'vm', 12298, 20, 2, 1, '2030-03-19 05:01:00.500000', 0, NULL, 56000000000000002),
    ('interval-key-succeeded', 'a', 1, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', '2030-03-19 05:01:00.500000', NULL, 'vm', 12298, 20, 1, 1, '2030-03-19 05:01:00.500000', 0, NULL, 123000000000000001),
    ('keys', '', 5, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', NULL, NULL, 'vm', 12504, 26, 5, 4, '2030-03-18 23:01:00.500000', 3, NULL, 56000000000000005),
    ('keys', 'abandoned', 1, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', NULL, NULL, 'vm', 12504, 26, 1, 1, NULL, 0, NULL, 56000000000000001),
    ('keys', 'committed', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', 'disk full', 'vm', 12398, 24, 1, 1, NULL, 1, NULL, 123000000000000001),
    ('keys', 'failed', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 12422, 25, 1, 1, NULL, 1, NULL, 56000000000000001),
    ('keys', 'made-due', 1, '2030-03-19 01:00:00.250000', '2030-03-19 01:00:00.250000', '2030-03-19 01:01:00.500000', 'disk full', 'vm', 12349, 22, 1, 1, NULL, 1, NULL, 1),
    ('keys', 'succeeded', 1, '2030-03-18 23:00:00.250000', '2030-03-18 23:00:00.250000', '2030-03-18 23:01:00.500000', NULL, 'vm', 12322, 21, 1, 1, '2030-03-18 23:01:00.500000', 0, NULL, 123000000000000001),
    ('period-failed', '', 2, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', '2030-03-19 05:01:00.500000', NULL, 'vm', 12163, 15, 2, 2, '2030-03-19 05:01:00.500000', 0, NULL, 24000000000000002),
    ('period-failed', '#named-lock:period', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', 'disk full', 'vm', 12148, 14, 1, 1, NULL, 1, '86400000\07200000', 23000000000000001),
    ('period-failed', 'backfill', 1, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', '2030-03-19 05:01:00.500000', NULL, 'vm', 12163, 15, 1, 1, '2030-03-19 05:01:00.500000', 0, NULL, 24000000000000001),
    ('period-key-abandoned', '', 2, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', NULL, NULL, 'vm', 12117, 11, 2, 1, '2030-03-19 03:01:00.500000', 0, NULL, 56000000000000002),
    ('period-key-abandoned', '#named-lock:period', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 12107, 10, 1, 1, '2030-03-19 03:01:00.500000', 0, '86400000\07200000', 119000000000000001),
    ('period-key-abandoned', 'backfill', 1, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', NULL, NULL, 'vm', 12117, 11, 1, 1, NULL, 0, NULL, 56000000000000001),
    ('period-key-failed', '', 2, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', '2030-03-19 05:01:00.500000', 'disk full', 'vm', 12097, 9, 2, 1, '2030-03-19 03:01:00.500000', 1, NULL, 27000000000000002),
    ('period-key-failed', '#named-lock:period', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 12068, 8, 1, 1, '2030-03-19 03:01:00.500000', 0, '86400000\07200000', 119000000000000001),
    ('period-key-failed', 'backfill', 1, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', '2030-03-19 05:01:00.500000', 'disk full', 'vm', 12097, 9, 1, 1, NULL, 1, NULL, 27000000000000001),
    ('period-key-only', '', 2, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', '2030-03-19 05:01:00.500000', NULL, 'vm', 12137, 13, 2, 1, '2030-03-19 05:01:00.500000', 0, NULL, 56000000000000002),
    ('period-key-only', '#named-lock:period', 1, '2030-03-18 03:00:00.250000', '2030-03-18 03:00:00.250000', '2030-03-18 03:01:00.500000', NULL, 'vm', 12127, 12, 1, 1, '2030-03-18 03:01:00.500000', 0, '86400000\07200000', 20000000000000001),
    ('period-key-only', 'backfill', 1, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', '2030-03-19 05:01:00.500000', NULL, 'vm', 12137, 13, 1, 1, '2030-03-19 05:01:00.500000', 0, NULL, 123000000000000001),
    ('period-key-succeeded', '', 2, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', '2030-03-19 05:01:00.500000', NULL, 'vm', 12041, 7, 2, 1, '2030-03-19 05:01:00.500000', 0, NULL, 24000000000000002),
    ('period-key-succeeded', '#named-lock:period', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 12013, 6, 1, 1, '2030-03-19 03:01:00.500000', 0, '86400000\07200000', 20000000000000001),
    ('period-key-succeeded', 'backfill', 1, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', '2030-03-19 05:01:00.500000', NULL, 'vm', 12041, 7, 1, 1, '2030-03-19 05:01:00.500000', 0, NULL, 24000000000000001),
    ('period-repeated', '', 2, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', '2030-03-19 05:01:00.500000', NULL, 'vm', 12237, 18, 2, 1, '2030-03-19 05:01:00.500000', 0, NULL, 24000000000000002),
    ('period-repeated', '#named-lock:period', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 12180, 16, 1, 1, '2030-03-19 03:01:00.500000', 0, '86400000\07200000', 1),
    ('period-repeated', 'backfill', 1, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', '2030-03-19 05:01:00.500000', NULL, 'vm', 12237, 18, 1, 1, '2030-03-19 05:01:00.500000', 0, NULL, 24000000000000001);
