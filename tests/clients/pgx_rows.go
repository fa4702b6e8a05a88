// Inserts numbers with pgx, and prints the acknowledged ones. The argument is the connection string.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/jackc/pgx/v4"
)

func insert(id int) (port int, err error) {
	limit, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	connection, err := pgx.Connect(limit, os.Args[1])
	if err != nil {
		return 0, err
	}
	defer connection.Close(limit)
	_, err = connection.Exec(limit, "create table if not exists numbers (id int, port int default inet_server_port())")
	if err == nil {
		err = connection.QueryRow(limit, "insert into numbers values ($1) returning port", id).Scan(&port)
	}
	return port, err
}

func main() {
	for id := 1; ; id++ {
		if port, err := insert(id); err == nil {
			fmt.Println(id, port)
		} else {
			fmt.Fprintln(os.Stderr, err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}
