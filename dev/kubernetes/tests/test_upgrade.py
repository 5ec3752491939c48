import pytest
from harness.cluster import concurrently
from harness.load import Load, at_most_one_active
from harness.release import CHART
from harness.settings import RELEASED_COMMIT, image_values
from harness.sites import PUBLISH, SIDES, Pair, Site, subscribe
from kubelab.commands import ROOT, run


@pytest.fixture
def released_chart(cluster, tmp_path):
    if not cluster.settings.released_image:
        pytest.skip(f"needs an image of {RELEASED_COMMIT} in RHIO_TEST_KUBE_RELEASED_IMAGE")
    archive = tmp_path / "chart.tar"
    run("git", "-c", f"safe.directory={ROOT}", "-C", ROOT, "archive", "-o", archive, RELEASED_COMMIT, "charts/rhio")
    run("tar", "-xf", archive, "-C", tmp_path)
    return tmp_path / "charts/rhio"


def released_pair(cluster, chart):
    def install(side):
        site = Site(cluster, side)
        site.release.deploy({"image": image_values(cluster.settings.released_image)}, chart=chart)
        site.release.wait_until_ready()
        return site

    pair = Pair(*concurrently(install, SIDES))
    author, subscriber = (site.release.rhio("id") for site in pair.sites)
    endpoint = f"rhio.{pair.author.namespace.name}:9102"
    pair.author.release.deploy({"config": {"nodes": [{"public_key": subscriber}], "publish": PUBLISH}})
    nodes = [{"public_key": author, "endpoints": [endpoint]}]
    pair.subscriber.release.deploy({"config": {"nodes": nodes, "subscribe": subscribe(public_key=author)}})
    for site in pair.sites:
        site.namespace.refresh_volumes()
    return pair


@pytest.mark.parametrize(("first", "replicas"), [("author", 2), ("subscriber", 1)])
def test_an_upgrade_from_the_released_chart_keeps_the_key_and_one_active_node(cluster, released_chart, first, replicas):
    pair = released_pair(cluster, released_chart)
    load = Load(pair)
    with load.running():
        for site in sorted(pair.sites, key=lambda site: site.name != first):
            key = site.release.rhio("id")
            with at_most_one_active(site.nats):
                values = {"image": image_values(cluster.settings.image), "replicaCount": replicas}
                site.release.deploy(values, chart=CHART)
                site.release.leader()
                load.wait_for_flow()
            assert {site.release.rhio("id", pod=pod) for pod in site.release.pods()} == {key}


def test_a_rollback_to_the_released_chart_keeps_the_key(cluster, released_chart):
    release = Site(cluster, "author").release
    release.deploy({"image": image_values(cluster.settings.released_image)}, chart=released_chart)
    release.wait_until_ready()
    key = release.rhio("id")
    release.deploy({"image": image_values(cluster.settings.image)}, chart=CHART)
    release.leader()
    release.namespace.helm("rollback", release.name, "1")
    (pod,) = release.wait_until_ready()
    assert pod["spec"]["containers"][0]["image"] == cluster.settings.released_image
    assert release.rhio("id") == key
