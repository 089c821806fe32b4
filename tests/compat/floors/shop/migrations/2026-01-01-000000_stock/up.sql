CREATE TABLE stock (id INT PRIMARY KEY, amount INT NOT NULL);
-- Only MySQL and MariaDB execute this. It must not reach the pool.
/*! SET autocommit = 0 */;
