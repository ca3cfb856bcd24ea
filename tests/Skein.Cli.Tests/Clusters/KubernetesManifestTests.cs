using k8s;
using k8s.Models;
using Skein.Cli.Launch;
using Skein.Hosting.Launching;
using Skein.TestKit;

namespace Skein.Cli.Tests.Clusters;

/// <summary>The pods that <c>skein submit kubernetes</c> asks for, and what their Job does when one fails.</summary>
public sealed class KubernetesManifestTests
{
    [Theory]
    [InlineData("", "FailJob", 1, 2, 3, 7, 127, 134, 139, 150, 155)]
    [InlineData("", "Count", 69, 128, 129, 135, 137, 143, 255)]
    [InlineData("", "Ignore", 75)]
    [InlineData("--elastic 1:2", "Count", 1, 69, 137, 255)]
    public async Task Only_an_error_of_the_program_fails_the_Job_at_once(string options, string expected, params int[] codes)
    {
        V1Job job = await DescribeAsync($"--nodes 2 {options} -- true");
        Assert.All(codes, code => Assert.Equal(expected, Judge(job.Spec.PodFailurePolicy, code)));
    }

    [Fact]
    public async Task A_claim_is_one_volume_however_often_it_is_mounted()
    {
        const string Template = "{spec: {volumes: [{name: own, persistentVolumeClaim: {claimName: team, readOnly: true}}], "
            + "containers: [{name: skein, volumeMounts: [{name: own, mountPath: /third}]}]}}";

        V1PodSpec pod = (await DescribeAsync("--volume team:/data:ro --volume team:/runs -- true", Template)).Spec.Template.Spec;

        V1Volume volume = Assert.Single(pod.Volumes);
        Assert.Null(volume.PersistentVolumeClaim.ReadOnlyProperty);
        Assert.Equal(
            [(volume.Name, "/data", true), (volume.Name, "/runs", false), (volume.Name, "/third", true)],
            pod.Containers[0].VolumeMounts.Select(static mount => (mount.Name, mount.MountPath, mount.ReadOnlyProperty is true)));
    }

    [Fact]
    public async Task A_template_mounts_one_volume_at_several_paths()
    {
        const string Template = "{spec: {volumes: [{name: scratch, emptyDir: {}}], containers: [{name: skein, "
            + "volumeMounts: [{name: scratch, mountPath: /tmp}, {name: scratch, mountPath: /home/app}]}]}}";

        V1PodSpec pod = (await DescribeAsync("--volume runs:/runs -- true", Template)).Spec.Template.Spec;

        Assert.Equal(["/runs", "/tmp", "/home/app"], pod.Containers[0].VolumeMounts.Select(static mount => mount.MountPath));
        await InProcess.RefusesAsync(
            "…both mount a volume at /tmp…",
            "submit", "kubernetes", "--image", "i", "--dry-run", "--volume", "runs:/tmp", "--pod-template", Template, "--", "true");
    }

    [Theory]
    [InlineData("{spec: {hostNetwork: true}}", "ClusterFirstWithHostNet")]
    [InlineData("{spec: {hostNetwork: true, dnsPolicy: None}}", "None")]
    [InlineData("{spec: {hostNetwork: false}}", null)]
    public async Task A_pod_on_the_hosts_network_asks_the_clusters_DNS(string template, string? expected) =>
        Assert.Equal(expected, (await DescribeAsync("--nodes 2 -- true", template)).Spec.Template.Spec.DnsPolicy);

    [Fact]
    public async Task A_program_without_a_run_directory_resumes_from_one_on_its_only_claim()
    {
        V1Job job = await DescribeAsync("--name a --volume data:/data:ro --volume runs:/runs -- dotnet Train.dll");
        string command = string.Join(' ', job.Spec.Template.Spec.Containers[0].Args);
        Assert.Matches(@" --run-dir /runs/a-\d{8}-\d{6} --resume -- dotnet Train.dll$", command);
    }

    [Fact]
    public void Kubeflows_runtime_resumes_and_waits_for_a_replaced_pod()
    {
        using var box = new ClusterSandbox();
        foreach (string name in (string[])["PET_NNODES", "PET_NPROC_PER_NODE"]) box.Set(name, "2");
        box.Set("PET_MASTER_ADDR", "127.0.0.1");
        string[] lines = File.ReadAllLines(Repository.PathOf("deploy/kubernetes/kubeflow-runtime.yaml"));
        string text = string.Join('\n', lines.SkipWhile(static line => line.Trim() != "- name: node").Skip(2));
        V1JobSpec job = KubernetesYaml.Deserialize<V1JobTemplateSpec>(text, strict: true).Spec;
        IEnumerable<string> words = job.Template.Spec.Containers[0].Command.Skip(1).Select(static word => word.Replace("s3://", ""));

        LaunchOptions launch = LaunchCommand.ReadOptions(InProcess.Root.Parse([.. words, "mine"]));

        Assert.Equal((2, 2, TimeSpan.FromHours(1)), (launch.Nodes, launch.ProcessesPerNode, launch.WaitForNodes));
        Assert.Equal("1", launch.Environment["SKEIN_RESUME"]);
        int[] codes = [134, 69, 75, 255];
        Assert.Equal(["FailJob", "Count", "Ignore", "Count"], codes.Select(code => Judge(job.PodFailurePolicy, code)));
    }

    private static string Judge(V1PodFailurePolicy policy, int code) => policy.Rules
        .FirstOrDefault(rule => rule.OnExitCodes is { } codes && codes.Values.Contains(code) == (codes.OperatorProperty == "In"))
        ?.Action ?? "Count";

    private static async Task<V1Job> DescribeAsync(string arguments, string template = "{}")
    {
        string[] words = arguments.Split(' ', StringSplitOptions.RemoveEmptyEntries);
        (int code, string[] yaml, string[] errors) =
            await InProcess.RunAsync(["submit", "kubernetes", "--image", "i", "--dry-run", "--pod-template", template, .. words]);
        Assert.True(code == 0, string.Join('\n', errors));
        return KubernetesYaml.Deserialize<V1Job>(string.Join('\n', yaml.TakeWhile(static line => line != "---")));
    }
}
