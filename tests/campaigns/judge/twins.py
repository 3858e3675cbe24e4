"""Custom filters that do what built-in rules do. They read their settings from service labels."""

TWINNED = ("zone", "per_node", "per_zone", "avoids")  # fields of `Need`
LICENCES = 3  # for all services of the team "y" together


def in_zone(node, group):
    return group.service_labels.get("zone") in (None, node.labels.get("zone"))


def few_per_node(node, group):
    limit = group.service_labels.get("per_node")
    return limit is None or len(_active(node.tasks.values(), group)) < int(limit)


def _active(tasks, group):
    own = (task for task in tasks if task.service_name == group.service_name)
    return [task for task in own if str(task.desired_state) not in ("shutdown", "remove")]


def few_per_zone(node, group):
    if (limit := group.service_labels.get("per_zone")) is None:
        return True
    cluster, zone = group.cluster, node.labels.get("zone")
    tasks = cluster.tasks_of(group.service_name, stopping=True)
    slots = {task.slot for task in tasks if cluster.node(task.node_id).labels.get("zone") == zone}
    return len(slots - {group.slot}) < int(limit)


def apart(node, group):
    return not any(
        task.service_name == group.service_labels.get("avoids")
        or task.service_labels.get("avoids") == group.service_name
        for task in node.tasks.values()
    )


def licensed(node, group):
    if group.service_labels["team"] != "y":
        return True
    cluster = group.cluster
    tasks = (task for one in cluster.nodes for task in one.tasks.values())
    names = {task.service_name for task in tasks if cluster.service_labels(task)["team"] == "y"}
    return sum(len(cluster.tasks_of(name, stopping=True)) for name in names) < LICENCES


TWINS = [in_zone, few_per_node, few_per_zone, apart]
