// Appends each number to a list, with the client that the argument names: go-redis or redigo.
// running.py describes the input and output.
package main

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/FZambia/sentinel"
	redigo "github.com/gomodule/redigo/redis"
	goredis "gopkg.in/redis.v5"
)

var (
	servers  = strings.Fields(os.Getenv("SERVERS"))
	password = os.Getenv("PASSWORD")
	db, _    = strconv.Atoi(os.Getenv("DB"))
)

func withGoRedis() func(string) error {
	client := goredis.NewClient(&goredis.Options{Addr: servers[0], Password: password, DB: db})
	if len(servers) > 1 {
		client = goredis.NewFailoverClient(&goredis.FailoverOptions{
			MasterName: "mymaster", SentinelAddrs: servers, Password: password, DB: db,
		})
	}
	return func(number string) error { return client.RPush("numbers", number).Err() }
}

// redigo leaves Sentinel to another package, whose manual has the check of the role.
func withRedigo() func(string) error {
	login := redigo.DialPassword(password)
	sentinels := &sentinel.Sentinel{
		Addrs:      servers,
		MasterName: "mymaster",
		Dial:       func(address string) (redigo.Conn, error) { return redigo.Dial("tcp", address, login) },
	}
	pool := &redigo.Pool{MaxIdle: 3}
	pool.Dial = func() (connection redigo.Conn, err error) {
		address := servers[0]
		if len(servers) > 1 {
			if address, err = sentinels.MasterAddr(); err != nil {
				return nil, err
			}
		}
		return redigo.Dial("tcp", address, login, redigo.DialDatabase(db))
	}
	if len(servers) > 1 {
		pool.TestOnBorrow = func(connection redigo.Conn, _ time.Time) error {
			if !sentinel.TestRole(connection, "master") {
				return errors.New("this server is no longer the primary")
			}
			return nil
		}
	}
	return func(number string) error {
		connection := pool.Get()
		defer connection.Close()
		_, err := connection.Do("RPUSH", "numbers", number)
		return err
	}
}

func main() {
	clients := map[string]func() func(string) error{"go-redis": withGoRedis, "redigo": withRedigo}
	push := clients[os.Args[1]]()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if err := push(strings.Fields(lines.Text())[1]); err != nil {
			fmt.Println("failed", err)
		} else {
			fmt.Println("ok")
		}
	}
}
