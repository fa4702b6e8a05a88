// Stores orders with lib/pq and a deadline, and repeats those that fail. The argument is the connection string.
package main

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"os"
	"time"

	_ "github.com/lib/pq"
)

func main() {
	pool, err := sql.Open("postgres", os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	// Ping fails on an idle connection whose statement was cancelled.
	pool.SetMaxIdleConns(0)
	for id := 1; ; time.Sleep(100 * time.Millisecond) {
		if err := pool.Ping(); err != nil {
			log.Fatal(err)
		}
		limit, cancel := context.WithTimeout(context.Background(), time.Second)
		_, err := pool.ExecContext(limit, "insert into orders values ($1) on conflict do nothing", id)
		cancel()
		if err != nil {
			fmt.Printf("failed %d: %q\n", id, err)
			continue
		}
		fmt.Println("stored", id)
		id++
	}
}
