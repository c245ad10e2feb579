%% Replaces epmd, which serves only one node with the name `rabbit` on a machine. Each node has its own address instead,
%% and all use the port of the flag -erl_epmd_port. That flag alone does not do, because RabbitMQ asks epmd for its names.
-module(fixed_port).

-export([start_link/0, register_node/3, listen_port_please/2, port_please/2, names/1]).

start_link() -> ignore.

register_node(_Name, _Port, _Family) -> {ok, _Creation = 1}.

listen_port_please(Name, Host) -> erl_epmd:listen_port_please(Name, Host).

port_please(Name, Address) -> erl_epmd:port_please(Name, Address).

names(_Host) -> {ok, []}.
