"""Installs the Helm chart at a real API server, and replaces its pods one by one with their volumes. Then
installs it as the dependency of another chart, with one replica and the usual values, and scales that up.

Kubernetes' own controller creates the pods, in a namespace that enforces the restricted security standard. There is no
kubelet: this script runs each pod as a process on a host of its own, with the pod's arguments, variables and name in DNS.

Needs `helm` 4, `kubectl`, `kube-apiserver`, `kube-controller-manager`, `etcd` and `openssl`. In conda-forge, these
are the packages kubernetes-helm, kubernetes-client, kubernetes-server and etcd.
"""

import atexit
import base64
import json
import os
import re
import shutil
import subprocess
from pathlib import Path

from client import Client
from cluster import Member, argument_parser, wait_until
from harness import Failure, expect, temporary_folder
from names import Names
from network import Network
from steady import is_ready, replace_each

CHART = Path(__file__).resolve().parents[2] / "deploy/chart"
NAMESPACE, NAME = "storage", "gossip-cdn"
IMAGE = "--set", "image.repository=registry.example/gossip-cdn"

# The values of a chart that depends on ours, on a cluster that chooses the pods' user itself.
PARENT_VALUES = {
    "enabled": True,
    "fullnameOverride": "files",
    "replicas": 1,
    "image": {"repository": "registry.example/gossip-cdn"},
    "hosts": ["files.example.org"],
    "ingress": {"enabled": True, "className": "nginx", "tls": [{"secretName": "files-tls", "hosts": ["files.example.org"]}]},
    "podSecurityContext": {"runAsNonRoot": True, "fsGroup": 1000, "seccompProfile": {"type": "RuntimeDefault"}},
    "securityContext": {"runAsUser": 1000},
    "extraVolumes": [{"name": "backups", "emptyDir": {}}],
    "extraVolumeMounts": [{"name": "backups", "mountPath": "/backup"}],
    "podLabels": {"team": "shop"},
    "priorityClassName": "storage",
    "serviceAccountName": "files",
}


def output(*command):
    ended = subprocess.run(command, capture_output=True, text=True)
    expect(ended.returncode == 0 and "Warning" not in ended.stderr, f"{command}: {ended.stdout}{ended.stderr}")
    return ended.stdout


def kubectl(*words):
    return output("kubectl", "--namespace", NAMESPACE, *words)


def helm(*words):
    return output("helm", "--namespace", NAMESPACE, *words)


def start_control_plane(folder):
    def serve(*command):
        atexit.register(subprocess.Popen(command, cwd=folder, stderr=(folder / f"{command[0]}.log").open("w")).kill)

    output("openssl", "genrsa", "-out", folder / "accounts.key", "2048")
    (folder / "tokens").write_text("token,admin,1,system:masters\n")
    os.environ["KUBECONFIG"] = str(folder / "config")
    kubectl("config", "set-cluster", "test", "--server=https://127.0.0.1:6443", "--insecure-skip-tls-verify")
    kubectl("config", "set-credentials", "test", "--token=token")
    kubectl("config", "set-context", "test", "--cluster=test", "--user=test")
    kubectl("config", "use-context", "test")
    serve("etcd")
    accounts = "--service-account-key-file=accounts.key", "--service-account-signing-key-file=accounts.key", "--service-account-issuer=test"
    addresses = "--etcd-servers=http://127.0.0.1:2379", "--advertise-address=10.53.0.1", "--service-cluster-ip-range=10.96.0.0/16"
    serve("kube-apiserver", "--cert-dir=certificates", "--token-auth-file=tokens", *accounts, *addresses)
    wait_until("the API server is ready", lambda: subprocess.run(["kubectl", "get", "--raw=/readyz"], capture_output=True).returncode == 0)
    serve("kube-controller-manager", "--kubeconfig=config", "--secure-port=0", "--leader-elect=false", "--controllers=statefulset,serviceaccount")
    kubectl("create", "namespace", NAMESPACE)
    kubectl("label", "namespace", NAMESPACE, "pod-security.kubernetes.io/enforce=restricted")


def resource(kind, name):
    """Waits until the resource exists."""
    return json.loads(wait_until(f"the {kind} exists", lambda: kubectl("get", kind, name, "--ignore-not-found", "--output=json")))


def secret(name):
    data = resource("secret", name)["data"]
    return {variable: base64.b64decode(value).decode() for variable, value in data.items()}


class Pod(Member):
    """Does the kubelet's work for one pod. Each start has a new address."""

    def __init__(self, number, binary, folder, network, names, owner=NAME):
        super().__init__(number, *network.add_hosts(1), binary, folder)
        self.name, self._network, self._names = f"{owner}-{number}", network, names

    def start(self):
        spec = resource("pod", self.name)["spec"]
        [container], [self.host] = spec["containers"], self._network.add_hosts(1)
        variables = secret(container["envFrom"][0]["secretRef"]["name"])
        fields = {"metadata.name": self.name, "status.hostIP": f"2001:db8:1111:2222:3333:4444:5555:{self.number:04}"}

        def expand(text):
            return re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], text)

        for variable in container["env"]:
            value = variable.get("value") or fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            variables[variable["name"]] = expand(value)
        # The folder in the volume.
        expect(Path(variables["GOSSIP_CDN_DATA"]).is_relative_to(container["volumeMounts"][0]["mountPath"]), "the data is on no volume")
        self.environment = variables | {"PATH": os.environ["PATH"], "GOSSIP_CDN_DATA": self.data}
        self.root_key = variables["GOSSIP_CDN_ROOT_KEY"], variables["GOSSIP_CDN_ROOT_SECRET"]
        self.authority = f"{self.host.address}:{container['ports'][0]['containerPort']}"
        self.probe = container["readinessProbe"]["httpGet"]["path"]
        self.dns_name = f"{spec['hostname']}.{spec['subdomain']}.{NAMESPACE}.svc.cluster.local"
        root = self.mount_config_maps(spec)
        self.launch([f"{root}{word}" if word.startswith("/") else word for word in map(expand, container["args"])])
        self._names[self.dns_name] = self.host.address
        return self

    def mount_config_maps(self, spec):
        """Writes the files of the pod's ConfigMaps below a folder, and returns that."""
        root = self.data.with_name(f"{self.name}.root")
        paths = {mount["name"]: mount["mountPath"] for mount in spec["containers"][0]["volumeMounts"]}
        for volume in spec.get("volumes", []):
            if "configMap" in volume:
                folder = Path(f"{root}{paths[volume['name']]}")
                folder.mkdir(parents=True, exist_ok=True)
                for name, text in resource("configmap", volume["configMap"]["name"])["data"].items():
                    (folder / name).write_text(text)
        return root

    def destroy(self):
        super().destroy()
        del self._names[self.dns_name]
        kubectl("delete", "pod", self.name)

    def client(self, timeout=30):
        return Client(self.authority, timeout, self.root_key)

    def passes_probe(self):
        return self.client(2).send("GET", self.probe).status == 200


def install_as_dependency(parent):
    shutil.copytree(CHART, parent / "charts" / NAME)
    dependency = {"name": NAME, "version": "*", "condition": f"{NAME}.enabled"}
    (parent / "Chart.yaml").write_text(json.dumps({"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [dependency]}))
    (parent / "values.yaml").write_text(json.dumps({NAME: PARENT_VALUES}))
    expect("kind:" not in helm("template", parent, "--set", f"{NAME}.enabled=false"), "the disabled chart has resources")
    kubectl("create", "priorityclass", "storage", "--value=1000")
    kubectl("create", "serviceaccount", "files")
    helm("install", "shop", parent)

    pod = resource("pod", "files-0")
    spec, [container] = pod["spec"], pod["spec"]["containers"]
    expect(pod["metadata"]["labels"]["team"] == "shop", pod["metadata"])
    expect((spec["priority"], spec["serviceAccountName"]) == (1000, "files"), spec)
    expect("runAsUser" not in spec["securityContext"] and spec["securityContext"]["fsGroup"] == 1000, spec["securityContext"])
    expect(container["securityContext"]["runAsUser"] == 1000, container["securityContext"])
    expect({"name": "backups", "mountPath": "/backup"} in container["volumeMounts"], container["volumeMounts"])
    [rule] = resource("ingress", "files")["spec"]["rules"]
    backend = rule["http"]["paths"][0]["backend"]["service"]
    [port] = resource("service", backend["name"])["spec"]["ports"]
    expect((rule["host"], backend["port"]["name"]) == ("files.example.org", port["name"]), rule)


def scale_up_from_one(parent, pods):
    first, second, _ = pods
    first.start()
    wait_until("the single pod is ready", first.passes_probe)
    wait_until("the bucket is created", lambda: first.client().s3("PUT").status == 200)
    expect(first.client().s3("PUT", "alone", b"alone").status == 200, "the single pod takes no upload")

    kubectl("scale", "statefulset", "files", "--replicas=2")
    try:
        second.start()
    except Failure as failure:
        expect("scale-up-with-helm" in str(failure), failure)
    else:
        raise Failure("a pod without peers has created a second network")
    kubectl("scale", "statefulset", "files", "--replicas=1")
    kubectl("wait", "--for=delete", "pod/files-1")

    # Helm 4 must be told to take back the field that kubectl has changed.
    helm("upgrade", "shop", parent, "--set", f"{NAME}.replicas=3", "--force-conflicts")
    for pod in pods[1:]:
        pod.start()
    for pod in pods[1:]:
        wait_until("a new pod has the data", lambda: pod.passes_probe() and pod.client().s3("GET", "alone").body == b"alone")


def main():
    options, network, names, folder = argument_parser(__doc__, "debug").parse_args(), Network(), Names(), temporary_folder()
    helm("lint", "--strict", CHART, *IMAGE)
    start_control_plane(folder)
    helm("install", NAME, CHART, *IMAGE)
    secrets = secret(NAME)
    pods = [Pod(number, options.binary, folder, network, names).start() for number in range(3)]
    wait_until("the pods are ready", lambda: all(map(is_ready, pods)))
    wait_until("the bucket is created", lambda: pods[0].client().s3("PUT").status == 200)
    print(replace_each(pods, rounds=3, is_ready=Pod.passes_probe))

    helm("upgrade", NAME, CHART, *IMAGE, "--set", "replicas=4,antiAffinity=preferred,env.S3_BUCKET=app")
    pods.append(Pod(3, options.binary, folder, network, names).start())
    wait_until("the fourth pod has the data", lambda: pods[3].client().s3("GET", "first").status == 200)
    helm("uninstall", NAME)
    helm("install", NAME, CHART, *IMAGE)
    expect(secret(NAME) == secrets, "the secrets have changed")
    print("a fourth pod has joined, and the secrets have survived an upgrade and a new installation")

    for pod in pods:
        pod.kill()
    parent = folder / "shop"
    install_as_dependency(parent)
    volumes = temporary_folder()
    scale_up_from_one(parent, [Pod(number, options.binary, volumes, network, names, "files") for number in range(3)])
    print("as a dependency, the chart takes the usual values, and grows from one pod to three")


if __name__ == "__main__":
    main()
