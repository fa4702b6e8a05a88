// Inserts numbers with pgx, and prints the acknowledged ones. The argument is the connection string.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/jackc/pgx/v4"
)

// Inserts in one session until it fails.
func insert(id *int) error {
	connection, err := pgx.Connect(context.Background(), os.Args[1])
	if err != nil {
		return err
	}
	defer connection.Close(context.Background())
	_, err = connection.Exec(context.Background(), "create table if not exists numbers (id int, port int default inet_server_port())")
	for port := 0; err == nil; *id++ {
		limit, cancel := context.WithTimeout(context.Background(), 4*time.Second)
		err = connection.QueryRow(limit, "insert into numbers values ($1) returning port", *id).Scan(&port)
		cancel()
		if err == nil {
			fmt.Println(*id, port)
			time.Sleep(100 * time.Millisecond)
		}
	}
	return err
}

func main() {
	for id := 1; ; time.Sleep(100 * time.Millisecond) {
		fmt.Fprintln(os.Stderr, insert(&id))
	}
}
