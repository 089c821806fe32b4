-- The calls that wrote the ledger's rows: release, hour, job, action and options. See ../README.md.
--
-- 0.7.0 3 interval-succeeded succeeds at_most_every=24h run_transaction
-- 0.7.0 27 interval-succeeded succeeds at_most_every=24h run_transaction
-- 0.7.0 27 interval-failed fails at_most_every=24h run_transaction
-- 0.7.0 28 interval-abandoned exits at_most_every=24h run_transaction
-- 0.7.0 28 interval-committed fails at_most_every=24h run_transaction commits
-- 0.7.0 27 period-succeeded succeeds once_per=24h offset=2h run_transaction
-- 0.7.0 27 period-without-transaction succeeds once_per=24h offset=2h
-- 0.7.0 3 period-failed succeeds once_per=24h offset=2h run_transaction
-- 0.7.0 27 period-failed fails once_per=24h offset=2h run_transaction
-- 0.7.0 28 period-abandoned exits once_per=24h offset=2h run_transaction
-- 0.7.0 28 period-committed exits once_per=24h offset=2h run_transaction commits
-- 0.7.0 27 period-made-due fails once_per=24h offset=2h run_transaction max_attempts=1
-- 0.7.0 28 period-made-due make_due once_per=24h offset=2h
-- 0.7.0 27 period-repeated succeeds once_per=24h offset=2h run_transaction
-- 0.7.0 28 period-repeated allow_repeat once_per=24h offset=2h
-- 0.7.0 27 period-marked fails once_per=24h offset=2h run_transaction commits
-- 0.7.0 28 period-marked mark_done once_per=24h offset=2h
-- 0.7.0 27 period-then-key succeeds once_per=24h offset=2h run_transaction per_database
-- 0.7.0 28 period-then-key fails once_for=backfill run_transaction per_database
-- 0.7.0 23 keys succeeds once_for=größe run_transaction
-- 0.7.0 24 keys succeeds once_for=committed-and-succeeded run_transaction commits
-- 0.7.0 25 keys fails once_for=committed-and-failed run_transaction commits
-- 0.7.0 26 keys exits once_for=committed-and-abandoned run_transaction commits
-- 0.7.0 27 keys fails once_for=failed run_transaction
-- 0.7.0 28 keys exits once_for=abandoned run_transaction
-- 0.7.0 24 key-locks succeeds once_for=repeated lock_per_key run_transaction
-- 0.7.0 25 key-locks allow_repeat once_for=repeated
-- 0.7.0 26 key-locks fails once_for=made-due lock_per_key run_transaction commits
-- 0.7.0 27 key-locks make_due once_for=made-due
-- 0.7.0 28 key-locks fails once_for=given-up lock_per_key run_transaction max_attempts=1
-- 0.7.0 29 key-locks exits once_for=abandoned lock_per_key run_transaction
INSERT INTO named_lock_fences (name, token, checks) VALUES
    ('größe ', 2, 0),
    ('report', 3, 0);
INSERT INTO named_lock_ledger (job, job_key, runs, started_at, counts_from, ended_at, error, host, process_id, connection_id, tracked_run, attempt, succeeded_at, failures, key_lock, waived_run) VALUES
    ('interval-abandoned', '', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', NULL, NULL, 'vm', 26281, 10, 1, 1, NULL, 0, NULL, 48000000000000001),
    ('interval-committed', '', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 26297, 11, 1, 1, NULL, 1, NULL, 115000000000000001),
    ('interval-failed', '', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', 'disk full', 'vm', 26267, 9, 1, 1, NULL, 1, NULL, 48000000000000001),
    ('interval-succeeded', '', 2, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 26254, 8, 2, 1, '2030-03-19 03:01:00.500000', 0, NULL, 115000000000000002),
    ('key-locks', '', 4, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', NULL, NULL, 'vm', 27057, 37, 4, 2, '2030-03-19 00:01:00.500000', 2, 'key-locks-abandoned#37bd1a734c331078fe41fa953ca15737', 24000000000000004),
    ('key-locks', 'abandoned', 1, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', NULL, NULL, 'vm', 27057, 37, 1, 1, NULL, 0, 'key-locks-abandoned#37bd1a734c331078fe41fa953ca15737', 56000000000000001),
    ('key-locks', 'given-up', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 27001, 36, 1, 1, NULL, 1, NULL, 59000000000000001),
    ('key-locks', 'made-due', 1, '2030-03-19 02:00:00.250000', '2030-03-19 02:00:00.250000', '2030-03-19 02:01:00.500000', 'disk full', 'vm', 26930, 34, 1, 1, NULL, 1, NULL, 1),
    ('key-locks', 'repeated', 1, '2030-03-19 00:00:00.250000', '2030-03-19 00:00:00.250000', '2030-03-19 00:01:00.500000', NULL, 'vm', 26857, 32, 1, 1, '2030-03-19 00:01:00.500000', 0, NULL, 1),
    ('keys', '', 6, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', NULL, NULL, 'vm', 26825, 31, 6, 4, '2030-03-19 00:01:00.500000', 3, NULL, 24000000000000006),
    ('keys', 'abandoned', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', NULL, NULL, 'vm', 26825, 31, 1, 1, NULL, 0, NULL, 56000000000000001),
    ('keys', 'committed-and-abandoned', 1, '2030-03-19 02:00:00.250000', '2030-03-19 02:00:00.250000', NULL, NULL, 'vm', 26756, 29, 1, 1, NULL, 0, NULL, 123000000000000001),
    ('keys', 'committed-and-failed', 1, '2030-03-19 01:00:00.250000', '2030-03-19 01:00:00.250000', '2030-03-19 01:01:00.500000', 'disk full', 'vm', 26722, 28, 1, 1, NULL, 1, NULL, 123000000000000001),
    ('keys', 'committed-and-succeeded', 1, '2030-03-19 00:00:00.250000', '2030-03-19 00:00:00.250000', '2030-03-19 00:01:00.500000', NULL, 'vm', 26699, 27, 1, 1, '2030-03-19 00:01:00.500000', 0, NULL, 123000000000000001),
    ('keys', 'failed', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', 'disk full', 'vm', 26793, 30, 1, 1, NULL, 1, NULL, 56000000000000001),
    ('keys', 'größe', 1, '2030-03-18 23:00:00.250000', '2030-03-18 23:00:00.250000', '2030-03-18 23:01:00.500000', NULL, 'vm', 26667, 26, 1, 1, '2030-03-18 23:01:00.500000', 0, NULL, 123000000000000001),
    ('period-abandoned', '', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', NULL, NULL, 'vm', 26392, 16, 1, 1, NULL, 0, NULL, 20000000000000001),
    ('period-abandoned', '#named-lock:period', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', NULL, NULL, 'vm', 26392, 16, 1, 1, NULL, 0, '86400000\07200000', 52000000000000001),
    ('period-committed', '', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', NULL, NULL, 'vm', 26408, 17, 1, 1, NULL, 0, NULL, 20000000000000001),
    ('period-committed', '#named-lock:period', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', NULL, NULL, 'vm', 26408, 17, 1, 1, NULL, 0, '86400000\07200000', 119000000000000001),
    ('period-failed', '', 2, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', 'disk full', 'vm', 26374, 15, 2, 1, '2030-03-18 03:01:00.500000', 1, NULL, 20000000000000002),
    ('period-failed', '#named-lock:period', 2, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', 'disk full', 'vm', 26374, 15, 2, 1, '2030-03-18 03:01:00.500000', 1, '86400000\07200000', 52000000000000002),
    ('period-made-due', '', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', 'disk full', 'vm', 26424, 18, 1, 1, NULL, 1, NULL, 1),
    ('period-made-due', '#named-lock:period', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', 'disk full', 'vm', 26424, 18, 1, 1, NULL, 1, '86400000\07200000', 1),
    ('period-marked', '', 2, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 04:00:00.250000', NULL, 'vm', 26583, 23, 2, 1, '2030-03-19 04:00:00.250000', 0, NULL, 20000000000000002),
    ('period-marked', '#named-lock:period', 2, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 04:00:00.250000', NULL, 'vm', 26583, 23, 2, 1, '2030-03-19 04:00:00.250000', 0, '86400000\07200000', 20000000000000002),
    ('period-repeated', '', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 26496, 20, 1, 1, '2030-03-19 03:01:00.500000', 0, NULL, 1),
    ('period-repeated', '#named-lock:period', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 26496, 20, 1, 1, '2030-03-19 03:01:00.500000', 0, '86400000\07200000', 1),
    ('period-succeeded', '', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 26321, 12, 1, 1, '2030-03-19 03:01:00.500000', 0, NULL, 20000000000000001),
    ('period-succeeded', '#named-lock:period', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 26321, 12, 1, 1, '2030-03-19 03:01:00.500000', 0, '86400000\07200000', 119000000000000001),
    ('period-then-key', '', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 26610, 24, 1, 1, '2030-03-19 03:01:00.500000', 0, NULL, 20000000000000001),
    ('period-then-key', '#named-lock:period', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 26610, 24, 1, 1, '2030-03-19 03:01:00.500000', 0, '86400000\07200000', 119000000000000001),
    ('period-then-key', 'backfill', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 26647, 25, 1, 1, NULL, 1, NULL, 56000000000000001),
    ('period-without-transaction', '', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 26343, 13, 1, 1, '2030-03-19 03:01:00.500000', 0, NULL, 20000000000000001),
    ('period-without-transaction', '#named-lock:period', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 26343, 13, 1, 1, '2030-03-19 03:01:00.500000', 0, '86400000\07200000', 20000000000000001);
