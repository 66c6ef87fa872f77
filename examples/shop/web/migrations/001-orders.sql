CREATE TABLE products (
    name text PRIMARY KEY,
    cents integer NOT NULL
);

CREATE TABLE orders (
    id uuid PRIMARY KEY,
    product text NOT NULL REFERENCES products,
    cents integer NOT NULL,
    placed timestamptz NOT NULL DEFAULT now()
);

INSERT INTO products VALUES ('rope', 1250), ('anchor', 18900), ('lantern', 3400);
