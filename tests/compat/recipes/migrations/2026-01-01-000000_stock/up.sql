CREATE TABLE stock (id INT PRIMARY KEY, amount INT NOT NULL);
-- Only MySQL and MariaDB execute the next line. The changed setting must not remain on the pooled connection.
/*! SET autocommit = 0 */;
