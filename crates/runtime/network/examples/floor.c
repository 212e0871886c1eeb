/* What the kernel alone needs for a container's network: a namespace, a link, and a mapped port.
 *
 * usage: floor veth|macvlan COUNT
 *
 * `veth` puts one end of a pair into a bridge, as most container programs do. `macvlan` makes the link that proffer
 * makes. The port is an element of a map of nftables. Everything happens in a network namespace of the program's own.
 * Prints how many networks it made and gave back per second.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/if_link.h>
#include <linux/netfilter.h>
#include <linux/netfilter/nf_tables.h>
#include <linux/netfilter/nfnetlink.h>
#include <linux/rtnetlink.h>
#include <linux/veth.h>
#include <net/if.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

static char out[8192], in[8192];
static size_t length;
static struct nlmsghdr *message;

static void fail(const char *what, int error)
{
	fprintf(stderr, "floor: %s: %s\n", what, strerror(error));
	exit(1);
}

static void begin(int kind, int flags, const void *header, size_t size)
{
	message = (struct nlmsghdr *)(out + length);
	memset(message, 0, NLMSG_HDRLEN);
	message->nlmsg_type = kind;
	message->nlmsg_flags = flags | NLM_F_REQUEST;
	memcpy(NLMSG_DATA(message), header, size);
	message->nlmsg_len = NLMSG_SPACE(size);
}

static void end(void)
{
	length += NLMSG_ALIGN(message->nlmsg_len);
}

static struct rtattr *add(int kind, const void *value, size_t size)
{
	struct rtattr *attribute = (struct rtattr *)((char *)message + NLMSG_ALIGN(message->nlmsg_len));

	attribute->rta_type = kind;
	attribute->rta_len = RTA_LENGTH(size);
	if (size)
		memcpy(RTA_DATA(attribute), value, size);
	message->nlmsg_len = NLMSG_ALIGN(message->nlmsg_len) + RTA_SPACE(size);
	return attribute;
}

static void add_text(int kind, const char *value)
{
	add(kind, value, strlen(value) + 1);
}

static void add_number(int kind, unsigned value)
{
	add(kind, &value, sizeof value);
}

static struct rtattr *open_nest(int kind)
{
	return add(kind | NLA_F_NESTED, NULL, 0);
}

static void close_nest(struct rtattr *nest)
{
	nest->rta_len = (char *)message + message->nlmsg_len - (char *)nest;
}

/* Sends what was written. Exactly one message asks for an acknowledgement. */
static void commit(int socket, const char *what)
{
	const struct nlmsghdr *answer = (const struct nlmsghdr *)in;
	int error;

	if (send(socket, out, length, 0) < 0 || recv(socket, in, sizeof in, 0) < 0)
		fail(what, errno);
	length = 0;
	error = ((const struct nlmsgerr *)NLMSG_DATA(answer))->error;
	if (answer->nlmsg_type != NLMSG_ERROR || error)
		fail(what, -error);
}

static int open_socket(int protocol)
{
	int fd = socket(AF_NETLINK, SOCK_RAW | SOCK_CLOEXEC, protocol);

	if (fd < 0)
		fail("socket", errno);
	return fd;
}

static void begin_table_message(int kind, int flags)
{
	struct nfgenmsg header = {.nfgen_family = NFPROTO_INET};

	begin(NFNL_SUBSYS_NFTABLES << 8 | kind, flags, &header, sizeof header);
}

static void mark_batch(int kind)
{
	struct nfgenmsg header = {.res_id = htons(NFNL_SUBSYS_NFTABLES)};

	begin(kind, 0, &header, sizeof header);
	end();
}

static void make_map(int netfilter)
{
	mark_batch(NFNL_MSG_BATCH_BEGIN);
	begin_table_message(NFT_MSG_NEWTABLE, NLM_F_CREATE);
	add_text(NFTA_TABLE_NAME, "floor");
	end();
	begin_table_message(NFT_MSG_NEWSET, NLM_F_CREATE | NLM_F_ACK);
	add_text(NFTA_SET_TABLE, "floor");
	add_text(NFTA_SET_NAME, "ports");
	add_number(NFTA_SET_FLAGS, htonl(NFT_SET_MAP));
	add_number(NFTA_SET_KEY_TYPE, 0);
	add_number(NFTA_SET_KEY_LEN, htonl(8));
	add_number(NFTA_SET_DATA_TYPE, 0);
	add_number(NFTA_SET_DATA_LEN, htonl(8));
	add_number(NFTA_SET_ID, htonl(1));
	end();
	mark_batch(NFNL_MSG_BATCH_END);
	commit(netfilter, "make a map");
}

static void change_port(int netfilter, int kind, unsigned short port, unsigned address)
{
	unsigned short key[4] = {6, 0, htons(port)};
	unsigned value[2] = {address, htons(80)};
	struct rtattr *elements, *element, *nest;

	mark_batch(NFNL_MSG_BATCH_BEGIN);
	begin_table_message(kind, NLM_F_CREATE | NLM_F_ACK);
	add_text(NFTA_SET_ELEM_LIST_TABLE, "floor");
	add_text(NFTA_SET_ELEM_LIST_SET, "ports");
	elements = open_nest(NFTA_SET_ELEM_LIST_ELEMENTS);
	element = open_nest(NFTA_LIST_ELEM);
	nest = open_nest(NFTA_SET_ELEM_KEY);
	add(NFTA_DATA_VALUE, key, sizeof key);
	close_nest(nest);
	if (kind == NFT_MSG_NEWSETELEM) {
		nest = open_nest(NFTA_SET_ELEM_DATA);
		add(NFTA_DATA_VALUE, value, sizeof value);
		close_nest(nest);
	}
	close_nest(element);
	close_nest(elements);
	end();
	mark_batch(NFNL_MSG_BATCH_END);
	commit(netfilter, "change a port");
}

static void begin_link(int flags, int up)
{
	struct ifinfomsg header = {.ifi_flags = up ? IFF_UP : 0, .ifi_change = up ? IFF_UP : 0};

	begin(RTM_NEWLINK, flags, &header, sizeof header);
}

/* A pair of links. Its other end is in `namespace`, unless that is -1. */
static void make_pair(int route, const char *name, const char *other, int namespace, int bridge)
{
	struct ifinfomsg header = {0};
	struct rtattr *info, *data, *peer;

	begin_link(NLM_F_CREATE | NLM_F_EXCL | NLM_F_ACK, 1);
	add_text(IFLA_IFNAME, name);
	if (bridge)
		add_number(IFLA_MASTER, bridge);
	info = open_nest(IFLA_LINKINFO);
	add_text(IFLA_INFO_KIND, "veth");
	data = open_nest(IFLA_INFO_DATA);
	peer = add(VETH_INFO_PEER | NLA_F_NESTED, &header, sizeof header);
	add_text(IFLA_IFNAME, other);
	if (namespace >= 0)
		add_number(IFLA_NET_NS_FD, namespace);
	close_nest(peer);
	close_nest(data);
	close_nest(info);
	end();
	commit(route, "make a pair of links");
}

static void make_macvlan(int route, int lower, int namespace)
{
	struct rtattr *info, *data;

	begin_link(NLM_F_CREATE | NLM_F_EXCL | NLM_F_ACK, 0);
	add_text(IFLA_IFNAME, "eth0");
	add_number(IFLA_LINK, lower);
	add_number(IFLA_NET_NS_FD, namespace);
	info = open_nest(IFLA_LINKINFO);
	add_text(IFLA_INFO_KIND, "macvlan");
	data = open_nest(IFLA_INFO_DATA);
	add_number(IFLA_MACVLAN_MODE, MACVLAN_MODE_VEPA);
	close_nest(data);
	close_nest(info);
	end();
	commit(route, "make a macvlan link");
}

/* Loopback, eth0, address and default route of the namespace in which the caller is. */
static void configure(int route, unsigned address)
{
	struct ifaddrmsg place = {.ifa_family = AF_INET, .ifa_prefixlen = 16, .ifa_index = if_nametoindex("eth0")};
	struct rtmsg way = {.rtm_family = AF_INET, .rtm_table = RT_TABLE_MAIN, .rtm_protocol = RTPROT_STATIC,
			    .rtm_type = RTN_UNICAST};
	unsigned gateway = inet_addr("10.0.0.1");

	begin_link(0, 1);
	add_text(IFLA_IFNAME, "lo");
	end();
	begin_link(0, 1);
	add_text(IFLA_IFNAME, "eth0");
	end();
	begin(RTM_NEWADDR, NLM_F_CREATE, &place, sizeof place);
	add(IFA_LOCAL, &address, sizeof address);
	end();
	begin(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_ACK, &way, sizeof way);
	add(RTA_GATEWAY, &gateway, sizeof gateway);
	end();
	commit(route, "set up eth0");
}

static double now(void)
{
	struct timespec time;

	clock_gettime(CLOCK_MONOTONIC, &time);
	return time.tv_sec + time.tv_nsec / 1e9;
}

int main(int argc, char **argv)
{
	int count = argc == 3 ? atoi(argv[2]) : 0, macvlan = argc == 3 && !strcmp(argv[1], "macvlan");
	int home, route, netfilter, shared;
	double start;

	if (count <= 0)
		fail("usage: floor veth|macvlan COUNT", EINVAL);
	if (unshare(CLONE_NEWNET))
		fail("unshare", errno);
	home = open("/proc/self/ns/net", O_RDONLY | O_CLOEXEC);
	route = open_socket(NETLINK_ROUTE);
	netfilter = open_socket(NETLINK_NETFILTER);
	make_map(netfilter);
	if (macvlan) {
		make_pair(route, "floor0", "floor1", -1, 0);
		begin_link(NLM_F_ACK, 1);
		add_text(IFLA_IFNAME, "floor1");
	} else {
		struct rtattr *info;

		begin_link(NLM_F_CREATE | NLM_F_ACK, 1);
		add_text(IFLA_IFNAME, "floor1");
		info = open_nest(IFLA_LINKINFO);
		add_text(IFLA_INFO_KIND, "bridge");
		close_nest(info);
	}
	end();
	commit(route, "make the shared link");
	shared = if_nametoindex("floor1");

	start = now();
	for (int n = 0; n < count; n++) {
		unsigned address = htonl(0x0a000002 + n % 60000);
		unsigned short port = 1024 + n % 60000;
		int namespace, inside;
		char name[24];

		if (unshare(CLONE_NEWNET))
			fail("unshare", errno);
		namespace = open("/proc/self/ns/net", O_RDONLY | O_CLOEXEC);
		inside = open_socket(NETLINK_ROUTE);
		snprintf(name, sizeof name, "floor-%d", n);
		if (macvlan)
			make_macvlan(route, shared, namespace);
		else
			make_pair(route, name, "eth0", namespace, shared);
		configure(inside, address);
		if (setns(home, CLONE_NEWNET))
			fail("setns", errno);
		close(inside);
		change_port(netfilter, NFT_MSG_NEWSETELEM, port, address);
		change_port(netfilter, NFT_MSG_DELSETELEM, port, address);
		close(namespace);
	}
	printf("%.1f\n", count / (now() - start));
	return 0;
}
