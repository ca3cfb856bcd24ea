using System.Diagnostics;
using Amazon.S3;
using k8s;
using k8s.Models;
using Skein.TestKit;
using Skein.Training.Checkpointing;

namespace Skein.EndToEnd;

/// <summary>The guide's recipe for a user's program, under the real Job controller and with a real bucket, through faults.</summary>
[Collection(nameof(KubernetesTestCluster))]
[Trait("Part", "clusters")]
[Trait("Platform", "Linux")]
[Trait("Workers", "Cold")]
public sealed class KubernetesRecipeTests(KubernetesTestCluster cluster) : IDisposable
{
    private const string Result = "result: ";

    // Longer than a new client tries an endpoint that has never answered.
    private static readonly TimeSpan Outage = TimeSpan.FromSeconds(12);

    private readonly string folder = Directory.CreateTempSubdirectory("skein-recipe-").FullName;
    private string space = "";

    public enum Fault { Reboot, Eviction, LateBucket, FailingBucket, ExpiredCredentials }

    public static TheoryData<Fault, int> Trials
    {
        get
        {
            Fault[] faults = Enum.GetValues<Fault>();
            int count = int.Parse(Environment.GetEnvironmentVariable("FAULT_TEST_CASES") ?? $"{faults.Length}");
            return [.. Enumerable.Range(1, count).Select(seed => (faults[seed % faults.Length], seed))];
        }
    }

    private StandInPod[] Pods => cluster.Kubelet.PodsOf(space);

    public void Dispose()
    {
        foreach (StandInPod pod in space.Length > 0 ? Pods : [])
        {
            TestContext.Current.TestOutputHelper?.WriteLine($"{pod.Name}:\n{string.Join('\n', pod.Log.Select(static line => line.Text))}");
        }

        Directory.Delete(folder, recursive: true);
    }

    [Theory]
    [InlineData(Fault.Eviction, 100)]
    [MemberData(nameof(Trials), Traits = ["Duration", "Long"])]
    public async Task The_job_ends_with_the_uninterrupted_runs_model_in_the_bucket(Fault fault, int seed)
    {
        space = await cluster.Plane.CreateNamespaceAsync();
        await using S3Server? server = await S3Server.StartAsync();
        Assert.SkipWhen(server is null, S3Server.Missing);
        await using var proxy = new FaultyS3Proxy(server);
        SpiralsProgram.Publish($"{folder}/publish");
        string expected = await TrainWithoutFaultsAsync();
        // A pod that loaded this would fail.
        await File.WriteAllTextAsync($"{folder}/publish/libtorch_cpu.so", "not LibTorch");
        var random = new Random(seed);
        // At least 60 steps remain, in which the fault takes effect.
        int step = random.Next(25, int.Parse(expected.Split(' ')[1]) - 60);
        int victim = random.Next(2);
        TestContext.Current.TestOutputHelper?.WriteLine($"{fault} of pod {victim} at step {step}; {expected}");

        Uri endpoint = fault is Fault.Reboot or Fault.Eviction ? server.Endpoint : proxy.Endpoint;
        // A long job would have saved every ten minutes. An eviction needs no earlier checkpoint.
        string[] saving = fault is Fault.Eviction or Fault.LateBucket ? [] : ["--checkpoint-every", "10"];
        await using SkeinProcess submit = await FollowRecipeAsync(endpoint, step, ["--namespace", space, .. saving]);
        await submit.WaitForLinesAsync(1, static line => line.EndsWith(SpiralsProgram.Arrival, StringComparison.Ordinal));
        await InjectAsync(fault, Pods.Single(pod => pod.Index == victim), proxy);
        await File.WriteAllTextAsync($"{folder}/recovered", "");

        Assert.True(await submit.ExitAsync() == 0, string.Join('\n', submit.Errors));
        Assert.Equal(expected, FindResult(submit));
        using var client = new AmazonS3Client(
            S3Server.AccessKey, S3Server.SecretKey, new AmazonS3Config { ServiceURL = $"{server.Endpoint}", ForcePathStyle = true });
        var run = new S3Storage(client, S3Server.Bucket, "train");
        var model = new byte[run.Files("")["model.dat"]];
        run.Read("", "model.dat", 0, model);
        Assert.Equal(await File.ReadAllBytesAsync($"{folder}/model.dat"), model);
        Assert.False(File.Exists($"{AppContext.BaseDirectory}model.dat"));

        // A changed command must not succeed with this model.
        await using SkeinProcess changed = await FollowRecipeAsync(endpoint, step + 1, ["--namespace", space], createsSecret: false);
        Assert.Equal(2, await changed.ExitAsync());
        Assert.Contains(changed.Errors, static line => line.Contains("choose a new --run-dir", StringComparison.Ordinal));
    }

    private static string FindResult(SkeinProcess process) =>
        Result + process.Output.Last(static line => line.Contains(Result, StringComparison.Ordinal)).Split(Result)[1];

    private async Task<string> TrainWithoutFaultsAsync()
    {
        string[] launch = [SkeinProcess.Program, "launch", "-n", "2", "--", "dotnet", "publish/Train.dll", $"{int.MaxValue}", ""];
        await using var process = SkeinProcess.StartIn(folder, "dotnet", [], launch);
        Assert.True(await process.ExitAsync() == 0, string.Join('\n', process.Errors));
        return FindResult(process);
    }

    private async Task<SkeinProcess> FollowRecipeAsync(Uri endpoint, int step, string[] options, bool createsSecret = true)
    {
        CodeBlock recipe = Document.BlocksOf("sh").Single(static block => block.Code.Contains("--from-env-file=s3.env"));
        string script = recipe.Code.Replace("s3://runs/", $"s3://{S3Server.Bucket}/");
        string[][] commands = [.. script.Split('\n').Select(static line => line.Split(' '))];
        (string Name, string? Value)[] bucket = [.. S3Server.Credentials, ("AWS_REGION", "us-east-1"), ("AWS_ENDPOINT_URL", $"{endpoint}")];
        await File.WriteAllLinesAsync($"{folder}/s3.env", bucket.Select(static variable => $"{variable.Name}={variable.Value}"));
        (string, string?)[] variables = [.. bucket, ("KUBECONFIG", cluster.Plane.Config), ("XDG_STATE_HOME", folder)];

        if (createsSecret)
        {
            string[] secret = commands.Single(static words => words[0] == "kubectl");
            await using var kubectl = SkeinProcess.StartIn(folder, secret[0], variables, [.. secret[1..], "--namespace", space]);
            Assert.Equal(0, await kubectl.ExitAsync());
        }

        string[] submit = commands.Single(static words => words[0] == "skein");
        string[] arguments = [SkeinProcess.Program, .. submit[1..3], .. options, .. submit[3..], $"{step}", $"{folder}/recovered"];
        return SkeinProcess.StartIn(folder, "dotnet", variables, arguments);
    }

    private async Task InjectAsync(Fault fault, StandInPod victim, FaultyS3Proxy proxy)
    {
        switch (fault)
        {
            case Fault.Reboot:
                victim.Reboot();
                await UntilAsync(() => victim.HasExited);
                break;
            case Fault.Eviction:
                await EvictAsync(victim);
                break;
            case Fault.LateBucket:
                await EvictAsync(victim);
                await InterruptAsync(proxy, S3Fault.LoseResponse);
                break;
            case Fault.FailingBucket:
                await InterruptAsync(proxy, S3Fault.Busy);
                break;
            default:
                // They are renewed only after the job has given up on them.
                proxy.Fault = static _ => S3Fault.Denied;
                await UntilAsync(() => Pods.Any(static pod => pod.HasExited));
                proxy.Fault = static _ => S3Fault.None;
                break;
        }
    }

    private async Task EvictAsync(StandInPod victim)
    {
        var eviction = new V1Eviction { Metadata = new() { Name = victim.Name, NamespaceProperty = space } };
        await cluster.Plane.Client.CoreV1.CreateNamespacedPodEvictionAsync(eviction, victim.Name, space);
        await UntilAsync(() => victim.HasExited);
        Assert.Equal(75, victim.ExitCode);
    }

    private static async Task InterruptAsync(FaultyS3Proxy proxy, S3Fault fault)
    {
        proxy.Fault = _ => fault;
        var clock = Stopwatch.StartNew();
        await UntilAsync(() => clock.Elapsed > Outage);
        proxy.Fault = static _ => S3Fault.None;
    }

    private static Task UntilAsync(Func<bool> condition) => ControlPlane.UntilAsync(() => Task.FromResult(condition()));
}
