-- The calls that wrote the ledger's rows: release, hour, job, action and options. See ../README.md.
--
-- 54a3d8e 3 interval-succeeded succeeds at_most_every=24h
-- 54a3d8e 27 interval-succeeded succeeds at_most_every=24h
-- 54a3d8e 3 interval-failed succeeds at_most_every=24h
-- 54a3d8e 27 interval-failed fails at_most_every=24h
-- 54a3d8e 28 interval-failed fails at_most_every=24h
-- 54a3d8e 3 interval-abandoned succeeds at_most_every=24h
-- 54a3d8e 28 interval-abandoned exits at_most_every=24h
-- 54a3d8e 24 keys succeeds once_for=größe
-- 54a3d8e 25 keys fails once_for=retried
-- 54a3d8e 26 keys succeeds once_for=retried
-- 54a3d8e 27 keys fails once_for=failed
-- 54a3d8e 28 keys fails once_for=failed
-- 54a3d8e 29 keys exits once_for=abandoned
-- 54a3d8e 27 period-succeeded succeeds once_per=24h offset=2h
-- 54a3d8e 3 period-failed succeeds once_per=24h offset=2h
-- 54a3d8e 27 period-failed fails once_per=24h offset=2h
-- 54a3d8e 28 period-failed fails once_per=24h offset=2h
-- 54a3d8e 28 period-abandoned exits once_per=24h offset=2h
-- 54a3d8e 27 period-given-up fails once_per=24h offset=2h max_attempts=1
-- 54a3d8e 27 period-made-due succeeds once_per=24h offset=2h
-- 54a3d8e 28 period-made-due make_due once_per=24h offset=2h
-- 54a3d8e 27 period-then-key succeeds once_per=24h offset=2h
-- 54a3d8e 28 period-then-key succeeds once_for=backfill
-- 54a3d8e 27 period-then-failed-key succeeds once_per=24h offset=2h
-- 54a3d8e 28 period-then-failed-key fails once_for=backfill
-- 54a3d8e 26 period-after-key fails once_for=backfill
-- 54a3d8e 27 period-after-key succeeds once_per=24h offset=2h
-- 54a3d8e 25 key-locks succeeds once_for=succeeded lock_per_key
-- 54a3d8e 26 key-locks succeeds once_for=made-due lock_per_key
-- 54a3d8e 27 key-locks make_due once_for=made-due lock_per_key
-- 54a3d8e 28 key-locks fails once_for=given-up lock_per_key max_attempts=1
-- 54a3d8e 29 key-locks exits once_for=abandoned lock_per_key
INSERT INTO named_lock_fences (name, token, checks) VALUES
    ('größe ', 2, 0),
    ('report', 3, 0);
INSERT INTO named_lock_ledger (job, job_key, runs, started_at, counts_from, ended_at, error, host, process_id, connection_id, tracked_run, attempt, succeeded_at, failures, key_lock, waived_run) VALUES
    ('interval-abandoned', '', 2, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', NULL, NULL, 'vm', 20387, 73, 2, 1, '2030-03-18 03:01:00.500000', 0, NULL, NULL),
    ('interval-failed', '', 3, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 20379, 71, 3, 2, '2030-03-18 03:01:00.500000', 2, NULL, NULL),
    ('interval-succeeded', '', 2, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20369, 68, 2, 1, '2030-03-19 03:01:00.500000', 0, NULL, NULL),
    ('key-locks', '', 4, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', NULL, NULL, 'vm', 20455, 98, 4, 2, '2030-03-19 02:01:00.500000', 1, 'key-locks-abandoned#37bd1a734c331078fe41fa953ca15737', NULL),
    ('key-locks', 'abandoned', 1, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', NULL, NULL, 'vm', 20455, 98, 1, 1, NULL, 0, 'key-locks-abandoned#37bd1a734c331078fe41fa953ca15737', NULL),
    ('key-locks', 'given-up', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 20453, 97, 1, 1, NULL, 1, NULL, NULL),
    ('key-locks', 'made-due', 1, '2030-03-19 02:00:00.250000', '2030-03-19 02:00:00.250000', '2030-03-19 02:01:00.500000', NULL, 'vm', 20449, 95, 1, 1, '2030-03-19 02:01:00.500000', 0, NULL, 1),
    ('key-locks', 'succeeded', 1, '2030-03-19 01:00:00.250000', '2030-03-19 01:00:00.250000', '2030-03-19 01:01:00.500000', NULL, 'vm', 20447, 94, 1, 1, '2030-03-19 01:01:00.500000', 0, NULL, NULL),
    ('keys', '', 6, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', NULL, NULL, 'vm', 20412, 79, 6, 3, '2030-03-19 02:01:00.500000', 2, NULL, NULL),
    ('keys', 'abandoned', 1, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', NULL, NULL, 'vm', 20412, 79, 1, 1, NULL, 0, NULL, NULL),
    ('keys', 'failed', 2, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 20410, 78, 2, 2, NULL, 2, NULL, NULL),
    ('keys', 'größe', 1, '2030-03-19 00:00:00.250000', '2030-03-19 00:00:00.250000', '2030-03-19 00:01:00.500000', NULL, 'vm', 20390, 74, 0, 0, NULL, 0, NULL, NULL),
    ('keys', 'retried', 2, '2030-03-19 02:00:00.250000', '2030-03-19 02:00:00.250000', '2030-03-19 02:01:00.500000', NULL, 'vm', 20398, 76, 2, 2, '2030-03-19 02:01:00.500000', 0, NULL, NULL),
    ('period-abandoned', '', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', NULL, NULL, 'vm', 20427, 84, 1, 1, NULL, 0, NULL, NULL),
    ('period-after-key', '', 2, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20445, 93, 2, 2, '2030-03-19 03:01:00.500000', 0, NULL, NULL),
    ('period-after-key', 'backfill', 1, '2030-03-19 02:00:00.250000', '2030-03-19 02:00:00.250000', '2030-03-19 02:01:00.500000', 'disk full', 'vm', 20443, 92, 0, 0, NULL, 0, NULL, NULL),
    ('period-failed', '', 3, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 20425, 83, 3, 2, '2030-03-18 03:01:00.500000', 2, NULL, NULL),
    ('period-given-up', '', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', 'disk full', 'vm', 20429, 85, 1, 1, NULL, 1, NULL, NULL),
    ('period-made-due', '', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20431, 86, 1, 1, '2030-03-19 03:01:00.500000', 0, NULL, 1),
    ('period-succeeded', '', 1, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20419, 80, 1, 1, '2030-03-19 03:01:00.500000', 0, NULL, NULL),
    ('period-then-failed-key', '', 2, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 20441, 91, 2, 1, '2030-03-19 03:01:00.500000', 1, NULL, NULL),
    ('period-then-failed-key', 'backfill', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 20441, 91, 1, 1, NULL, 1, NULL, NULL),
    ('period-then-key', '', 2, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', NULL, 'vm', 20437, 89, 2, 1, '2030-03-19 04:01:00.500000', 0, NULL, NULL),
    ('period-then-key', 'backfill', 1, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', NULL, 'vm', 20437, 89, 1, 1, '2030-03-19 04:01:00.500000', 0, NULL, NULL);
