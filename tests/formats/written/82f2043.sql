-- The calls that wrote the ledger's rows: release, hour, job, action and options. See ../README.md.
--
-- 82f2043 3 interval-succeeded succeeds at_most_every=24h
-- 82f2043 27 interval-succeeded succeeds at_most_every=24h
-- 82f2043 3 interval-failed succeeds at_most_every=24h
-- 82f2043 27 interval-failed fails at_most_every=24h
-- 82f2043 28 interval-failed fails at_most_every=24h
-- 82f2043 3 interval-abandoned succeeds at_most_every=24h
-- 82f2043 28 interval-abandoned exits at_most_every=24h
-- 82f2043 24 keys succeeds once_for=größe
-- 82f2043 25 keys fails once_for=retried
-- 82f2043 26 keys succeeds once_for=retried
-- 82f2043 27 keys fails once_for=failed
-- 82f2043 28 keys fails once_for=failed
-- 82f2043 29 keys exits once_for=abandoned
-- 82f2043 27 period-succeeded succeeds once_per=24h offset=2h
-- 82f2043 3 period-failed succeeds once_per=24h offset=2h
-- 82f2043 27 period-failed fails once_per=24h offset=2h
-- 82f2043 28 period-failed fails once_per=24h offset=2h
-- 82f2043 28 period-abandoned exits once_per=24h offset=2h
-- 82f2043 27 period-given-up fails once_per=24h offset=2h max_attempts=1
-- 82f2043 27 period-made-due succeeds once_per=24h offset=2h
-- 82f2043 28 period-made-due make_due once_per=24h offset=2h
-- 82f2043 27 period-then-key succeeds once_per=24h offset=2h
-- 82f2043 28 period-then-key succeeds once_for=backfill
-- 82f2043 27 period-then-failed-key succeeds once_per=24h offset=2h
-- 82f2043 28 period-then-failed-key fails once_for=backfill
-- 82f2043 26 period-after-key fails once_for=backfill
-- 82f2043 27 period-after-key succeeds once_per=24h offset=2h
-- 82f2043 25 key-locks succeeds once_for=succeeded lock_per_key
-- 82f2043 26 key-locks succeeds once_for=made-due lock_per_key
-- 82f2043 27 key-locks make_due once_for=made-due lock_per_key
-- 82f2043 28 key-locks fails once_for=given-up lock_per_key max_attempts=1
-- 82f2043 29 key-locks exits once_for=abandoned lock_per_key
-- 82f2043 28 period-per-database exits once_per=24h offset=2h per_database
-- 82f2043 27 period-then-abandoned-key succeeds once_per=24h offset=2h
-- 82f2043 28 period-then-abandoned-key exits once_for=backfill
INSERT INTO named_lock_fences (name, token, checks) VALUES
    ('größe ', 2, 0),
    ('report', 3, 0);
INSERT INTO named_lock_ledger (job, job_key, runs, started_at, counts_from, ended_at, error, host, process_id, connection_id, tracked_run, attempt, succeeded_at, failures, key_lock, waived_run) VALUES
    ('interval-abandoned', '', 2, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', NULL, NULL, 'vm', 20496, 119, 2, 1, '2030-03-18 03:01:00.500000', 0, NULL, 16000000000000002),
    ('interval-failed', '', 3, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 20492, 117, 3, 2, '2030-03-18 03:01:00.500000', 2, NULL, 16000000000000003),
    ('interval-succeeded', '', 2, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20485, 114, 2, 1, '2030-03-19 03:01:00.500000', 0, NULL, 16000000000000002),
    ('key-locks', '', 4, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', NULL, NULL, 'vm', 20546, 144, 4, 2, '2030-03-19 02:01:00.500000', 1, 'key-locks-abandoned#37bd1a734c331078fe41fa953ca15737', 24000000000000004),
    ('key-locks', 'abandoned', 1, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', NULL, NULL, 'vm', 20546, 144, 1, 1, NULL, 0, 'key-locks-abandoned#37bd1a734c331078fe41fa953ca15737', 24000000000000001),
    ('key-locks', 'given-up', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 20544, 143, 1, 1, NULL, 1, NULL, 27000000000000001),
    ('key-locks', 'made-due', 1, '2030-03-19 02:00:00.250000', '2030-03-19 02:00:00.250000', '2030-03-19 02:01:00.500000', NULL, 'vm', 20540, 141, 1, 1, '2030-03-19 02:01:00.500000', 0, NULL, 1),
    ('key-locks', 'succeeded', 1, '2030-03-19 01:00:00.250000', '2030-03-19 01:00:00.250000', '2030-03-19 01:01:00.500000', NULL, 'vm', 20538, 140, 1, 1, '2030-03-19 01:01:00.500000', 0, NULL, 24000000000000001),
    ('keys', '', 6, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', NULL, NULL, 'vm', 20508, 125, 6, 3, '2030-03-19 02:01:00.500000', 2, NULL, 24000000000000006),
    ('keys', 'abandoned', 1, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', NULL, NULL, 'vm', 20508, 125, 1, 1, NULL, 0, NULL, 24000000000000001),
    ('keys', 'failed', 2, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 20506, 124, 2, 2, NULL, 2, NULL, 24000000000000002),
    ('keys', 'größe', 1, '2030-03-19 00:00:00.250000', '2030-03-19 00:00:00.250000', '2030-03-19 00:01:00.500000', NULL, 'vm', 20498, 120, 1, 1, '2030-03-19 00:01:00.500000', 0, NULL, 24000000000000001),
    ('keys', 'retried', 2, '2030-03-19 02:00:00.250000', '2030-03-19 02:00:00.250000', '2030-03-19 02:01:00.500000', NULL, 'vm', 20502, 122, 2, 2, '2030-03-19 02:01:00.500000', 0, NULL, 24000000000000002),
    ('period-abandoned', '', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', NULL, NULL, 'vm', 20518, 130, 1, 1, NULL, 0, NULL, 20000000000000001),
    ('period-abandoned', '#named-lock:period', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', NULL, NULL, 'vm', 20518, 130, 1, 1, NULL, 0, '86400000\07200000', 20000000000000001),
    ('period-after-key', '', 2, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20536, 139, 2, 1, '2030-03-19 03:01:00.500000', 0, NULL, 20000000000000002),
    ('period-after-key', '#named-lock:period', 2, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20536, 139, 2, 1, '2030-03-19 03:01:00.500000', 0, '86400000\07200000', 20000000000000002),
    ('period-after-key', 'backfill', 1, '2030-03-19 02:00:00.250000', '2030-03-19 02:00:00.250000', '2030-03-19 02:01:00.500000', 'disk full', 'vm', 20534, 138, 1, 1, NULL, 1, NULL, 24000000000000001),
    ('period-failed', '', 3, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 20516, 129, 3, 2, '2030-03-18 03:01:00.500000', 2, NULL, 20000000000000003),
    ('period-failed', '#named-lock:period', 3, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 20516, 129, 3, 2, '2030-03-18 03:01:00.500000', 2, '86400000\07200000', 20000000000000003),
    ('period-given-up', '', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', 'disk full', 'vm', 20520, 131, 1, 1, NULL, 1, NULL, 23000000000000001),
    ('period-given-up', '#named-lock:period', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', 'disk full', 'vm', 20520, 131, 1, 1, NULL, 1, '86400000\07200000', 23000000000000001),
    ('period-made-due', '', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20522, 132, 1, 1, '2030-03-19 03:01:00.500000', 0, NULL, 1),
    ('period-made-due', '#named-lock:period', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20522, 132, 1, 1, '2030-03-19 03:01:00.500000', 0, '86400000\07200000', 1),
    ('period-per-database', '', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', NULL, NULL, 'vm', 20548, 145, 1, 1, NULL, 0, 'period-per-database--shop#28d962d451706469b9dbdb8e0bce7c38', 20000000000000001),
    ('period-per-database', '#named-lock:period', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', NULL, NULL, 'vm', 20548, 145, 1, 1, NULL, 0, '86400000\07200000', 20000000000000001),
    ('period-succeeded', '', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20510, 126, 1, 1, '2030-03-19 03:01:00.500000', 0, NULL, 20000000000000001),
    ('period-succeeded', '#named-lock:period', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20510, 126, 1, 1, '2030-03-19 03:01:00.500000', 0, '86400000\07200000', 20000000000000001),
    ('period-then-abandoned-key', '', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20550, 146, 1, 1, '2030-03-19 03:01:00.500000', 0, NULL, 20000000000000001),
    ('period-then-abandoned-key', '#named-lock:period', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20550, 146, 1, 1, '2030-03-19 03:01:00.500000', 0, '86400000\07200000', 20000000000000001),
    ('period-then-abandoned-key', 'backfill', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', NULL, NULL, 'vm', 20552, 147, 1, 1, NULL, 0, 'period-then-abandoned-key', 24000000000000001),
    ('period-then-failed-key', '', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20530, 136, 1, 1, '2030-03-19 03:01:00.500000', 0, NULL, 20000000000000001),
    ('period-then-failed-key', '#named-lock:period', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20530, 136, 1, 1, '2030-03-19 03:01:00.500000', 0, '86400000\07200000', 20000000000000001),
    ('period-then-failed-key', 'backfill', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 20532, 137, 1, 1, NULL, 1, NULL, 24000000000000001),
    ('period-then-key', '', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20526, 134, 1, 1, '2030-03-19 03:01:00.500000', 0, NULL, 20000000000000001),
    ('period-then-key', '#named-lock:period', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20526, 134, 1, 1, '2030-03-19 03:01:00.500000', 0, '86400000\07200000', 20000000000000001),
    ('period-then-key', 'backfill', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', NULL, 'vm', 20528, 135, 1, 1, '2030-03-19 04:01:00.500000', 0, NULL, 24000000000000001);
