CREATE TABLE clean_ups (id INT);
