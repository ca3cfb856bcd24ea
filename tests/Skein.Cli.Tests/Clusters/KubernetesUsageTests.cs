using Skein.Cli.Launch;
using Skein.Hosting.Launching;

namespace Skein.Cli.Tests;

/// <summary><c>skein submit kubernetes</c> without a cluster, and <c>skein launch</c> in a pod.</summary>
public sealed class KubernetesUsageTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-kubeconfig-").FullName;
    private readonly Dictionary<string, string?> before = [];

    public KubernetesUsageTests() => Set($"KUBECONFIG={Path.Combine(folder, "config")}");

    public void Dispose()
    {
        foreach (var (name, value) in before) Environment.SetEnvironmentVariable(name, value);
        Directory.Delete(folder, recursive: true);
    }

    [Theory]
    [InlineData("--cpu is '0': …", "--cpu", "0")]
    [InlineData("--memory is '16': …16Gi…", "--memory", "16")]
    [InlineData("--memory is '512m': …512Mi…", "--memory", "512m")]
    [InlineData("--gpus is -1: …", "--gpus", "-1")]
    [InlineData("--user is 0: …non-root…", "--user", "0")]
    [InlineData("--namespace is '../x': …", "--namespace", "../x")]
    [InlineData("--volume is 'runs': …CLAIM:PATH…", "--volume", "runs")]
    [InlineData("--volume mounts runs at 'runs': …absolute", "--volume", "runs:runs")]
    [InlineData("--volume mounts more than one volume at /x", "--volume", "a:/x", "--volume", "b:/x")]
    [InlineData("--toleration is 'a=b:Never': …", "--toleration", "a=b:Never")]
    [InlineData("--node-selector is 'pool': …", "--node-selector", "pool")]
    [InlineData("no Kubernetes cluster is configured: …set KUBECONFIG…")]
    public Task Invalid_submission_is_refused(string message, params string[] options) =>
        InProcess.RefusesAsync(message, ["submit", "kubernetes", "--image", "skein", .. options, "--", "true"]);

    [Fact]
    public Task Image_is_required() => InProcess.RefusesAsync("--image is required: …", "submit", "kubernetes", "--dry-run", "--", "true");

    [Theory]
    [InlineData("")]
    [InlineData("# nothing")]
    [InlineData("users: [{name: u, user: {token: \"hidden")]
    [InlineData("users: hidden")]
    [InlineData("current-context: absent")]
    [Trait("Tier", "Full")]
    public async Task Malformed_kubeconfig_is_refused_without_quoting_it(string content)
    {
        await File.WriteAllTextAsync(Path.Combine(folder, "config"), content);
        var (code, _, errors) = await InProcess.RunAsync("submit", "kubernetes", "--image", "skein", "--", "true");
        Assert.Equal(ExitCodes.BadUsage, code);
        Assert.StartsWith($"skein: cannot use the kubeconfig {folder}", Assert.Single(errors));
        Assert.DoesNotContain("hidden", errors[0]);
    }

    [Fact]
    public async Task Dry_run_needs_no_cluster_and_shows_no_secret()
    {
        Set($"SKEIN_JOB_SECRET={Collectives.Rendezvous.JobSecret.Generate().ToHex()}");
        var (code, output, errors) = await InProcess.RunAsync(
            "submit", "kubernetes", "--image", "skein", "--name", "a", "--nodes", "2", "--dry-run", "--", "echo", "$(SKEIN_JOB_SECRET)");
        Assert.Equal((0, 0), (code, errors.Length));
        Assert.Equal(
            ["kind: Job", "kind: Service", "kind: Secret"],
            output.Where(static line => line.StartsWith("kind:", StringComparison.Ordinal)));
        Assert.Contains("- \"$$(SKEIN_JOB_SECRET)\"", output.Select(static line => line.Trim()));
        Assert.DoesNotMatch("[0-9a-f]{32}", string.Concat(output));
    }

    [Theory]
    [InlineData("PET_NNODES=3 PET_NPROC_PER_NODE=2 PET_NODE_RANK=1 PET_MASTER_ADDR=a PET_MASTER_PORT=7", "", "2 3 1 a:7 ")]
    [InlineData("PET_NNODES=3 PET_NPROC_PER_NODE=2 PET_NODE_RANK=1 PET_MASTER_ADDR=a", "-n 4 --node-rank 0", "4 3 0 a:29500 ")]
    [InlineData("PET_NNODES=2:3 PET_NPROC_PER_NODE=2 JOB_COMPLETION_INDEX=2 PET_RDZV_ENDPOINT=a:7", "", "2 3 2 a:7 4:6")]
    [InlineData("PET_NPROC_PER_NODE=auto CUDA_VISIBLE_DEVICES=0,2,5", "", "3 1 0 :0 ")]
    [InlineData("JOB_COMPLETION_INDEX=1", "-n 1 --nodes 2 --rendezvous a:7", "1 2 1 a:7 ")]
    [InlineData("JOB_COMPLETION_INDEX=5", "-n 1", "1 1 0 :0 ")]
    [InlineData("JOB_COMPLETION_INDEX=0", "--elastic 1:2", "2 1 0 :0 1:2")]
    [InlineData("PET_NNODES=2 PET_MASTER_ADDR=a", "--elastic 2:5", "2 2 0 a:29500 2:5")]
    public void Launcher_takes_omitted_options_from_Kubeflow_variables(string variables, string options, string expected)
    {
        var root = InProcess.Root;
        Set(variables.Split(' '));
        LaunchOptions launch = LaunchCommand.ReadOptions(root.Parse($"launch {options} -- true"));
        Assert.Equal(
            expected,
            $"{launch.ProcessesPerNode} {launch.Nodes} {launch.NodeRank} {launch.RendezvousHost}:{launch.RendezvousPort} {launch.Elastic}");
    }

    [Theory]
    [InlineData("PET_NPROC_PER_NODE=many", "PET_NPROC_PER_NODE is 'many': …")]
    [InlineData("PET_NPROC_PER_NODE=1 PET_NNODES=0", "PET_NNODES is '0': …")]
    [InlineData("PET_NPROC_PER_NODE=1 PET_NNODES=2 PET_MASTER_ADDR=a PET_MASTER_PORT=70000", "PET_MASTER_PORT is '70000': …")]
    public Task Invalid_Kubeflow_variable_is_named(string variables, string message)
    {
        Set(variables.Split(' '));
        return InProcess.RefusesAsync(message, "launch", "--", "true");
    }

    private void Set(params string[] assignments)
    {
        foreach (string[] parts in assignments.Select(static assignment => assignment.Split('=', 2)))
        {
            before.TryAdd(parts[0], Environment.GetEnvironmentVariable(parts[0]));
            Environment.SetEnvironmentVariable(parts[0], parts[1]);
        }
    }
}
