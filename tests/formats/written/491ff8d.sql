-- The calls that wrote the ledger's rows: release, hour, job, action and options. See ../README.md.
--
-- 491ff8d 3 interval-succeeded succeeds at_most_every=24h
-- 491ff8d 27 interval-succeeded succeeds at_most_every=24h
-- 491ff8d 3 interval-failed succeeds at_most_every=24h
-- 491ff8d 27 interval-failed fails at_most_every=24h
-- 491ff8d 28 interval-failed fails at_most_every=24h
-- 491ff8d 3 interval-abandoned succeeds at_most_every=24h
-- 491ff8d 28 interval-abandoned exits at_most_every=24h
-- 491ff8d 24 keys succeeds once_for=größe
-- 491ff8d 25 keys fails once_for=retried
-- 491ff8d 26 keys succeeds once_for=retried
-- 491ff8d 27 keys fails once_for=failed
-- 491ff8d 28 keys fails once_for=failed
-- 491ff8d 29 keys exits once_for=abandoned
INSERT INTO named_lock_fences (name, token) VALUES
    ('größe ', 2),
    ('report', 3);
INSERT INTO named_lock_ledger (job, job_key, runs, started_at, counts_from, ended_at, error, host, process_id, connection_id) VALUES
    ('interval-abandoned', '', 2, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', NULL, NULL, 'vm', 20209, 19),
    ('interval-failed', '', 3, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 20196, 17),
    ('interval-succeeded', '', 2, '2030-03-19 03:00:00.250000', '2030-03-19 03:00:00.250000', '2030-03-19 03:01:00.500000', NULL, 'vm', 20180, 14),
    ('keys', '', 6, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', NULL, NULL, 'vm', 20233, 25),
    ('keys', 'abandoned', 1, '2030-03-19 05:00:00.250000', '2030-03-19 05:00:00.250000', NULL, NULL, 'vm', 20233, 25),
    ('keys', 'failed', 2, '2030-03-19 04:00:00.250000', '2030-03-19 04:00:00.250000', '2030-03-19 04:01:00.500000', 'disk full', 'vm', 20228, 24),
    ('keys', 'größe', 1, '2030-03-19 00:00:00.250000', '2030-03-19 00:00:00.250000', '2030-03-19 00:01:00.500000', NULL, 'vm', 20217, 20),
    ('keys', 'retried', 2, '2030-03-19 02:00:00.250000', '2030-03-19 02:00:00.250000', '2030-03-19 02:01:00.500000', NULL, 'vm', 20223, 22);
