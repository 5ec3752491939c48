"""The disk space of the buckets' indexes, as rendered."""

import yaml
from common import check, say
from rendering import Chart, only

LIMIT = "resources.limits.ephemeral-storage"
SHARED = "blobs.existingClaim=blobs,claimAccessMode=ReadWriteMany"
ONLY_PATTERNS = "config.s3.endpoint=http://s3,config.publish.s3_buckets={cam-*}"


def check_all(chart: Chart) -> None:
    # The variable, the key in the file, and the index's own emptyDir.
    for values, expected in {
        "replicaCount=2": ("10240Mi", None, {"sizeLimit": "12864Mi"}),
        ONLY_PATTERNS: ("10240Mi", None, {"sizeLimit": "12864Mi"}),
        "blobs.sizeLimit=500Mi": ("10240Mi", None, {"sizeLimit": "12864Mi"}),
        "blobs.sizeLimit=": ("10240Mi", None, {}),
        "config.index_max_size=40GiB": (None, "40GiB", {"sizeLimit": "51264Mi"}),
        "config.index_max_size=1.5G": (None, "1.5G", {"sizeLimit": "1851Mi"}),
        "config.index_max_size=1073741824": (None, 1 << 30, {"sizeLimit": "1344Mi"}),
        "blobs.existingClaim=blobs": (None, None, None),
        f"blobs.existingClaim=blobs,{LIMIT}=1Gi": (None, None, None),
        SHARED: ("10240Mi", None, {"sizeLimit": "12864Mi"}),
        f"{SHARED},{LIMIT}=1Gi": ("768Mi", None, {"sizeLimit": "1024Mi"}),
        f"{LIMIT}=4Gi": ("2304Mi", None, {"sizeLimit": "2944Mi"}),
        f"{LIMIT}=1Gi": ("102Mi", None, {"sizeLimit": "191Mi"}),
        f"{LIMIT}=1Ti": ("10240Mi", None, {"sizeLimit": "12864Mi"}),
    }.items():
        objects = chart.render("--set", values)
        pod = only(objects, "Deployment")["spec"]["template"]["spec"]
        container = pod["containers"][0]
        variables = {each["name"]: each["value"] for each in container["env"]}
        config = yaml.safe_load(only(objects, "ConfigMap")["data"]["config.yaml"])
        mounts = {each["mountPath"]: each["name"] for each in container["volumeMounts"]}
        mounted = mounts.get(f"{config['blobs_dir']}/index")
        volume = next((each["emptyDir"] or {} for each in pod["volumes"] if each["name"] == mounted), None)
        found = (variables.get("RHIO_INDEX_MAX_SIZE"), config.get("index_max_size"), volume)
        check(found == expected, f"the index's budget and volume with {values}: {found}")
    say("each pod has space for its indexes, within its volume's and its container's limits")
