using System.Text.Json;
using System.Text.RegularExpressions;
using Amazon.S3;
using Skein.TestKit;
using Skein.Training.Checkpointing;

namespace Skein.EndToEnd.Cloud;

/// <summary>Run directories in a bucket of a real server. Every process has its own temporary folder, as on a fresh machine.</summary>
[Trait("Part", "clusters")]
[Trait("Platform", "Unix")]
[Trait("Workers", "Cold")]
public sealed class RemoteRunTests(TrainingRuns runs) : IDisposable
{
    private const string Run = $"s3://{S3Server.Bucket}/runs/a";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-remote-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task A_run_in_a_bucket_resumes_from_its_checkpoint_on_another_machine_to_the_same_bits()
    {
        await using S3Server? server = await S3Server.StartAsync();
        Assert.SkipWhen(server is null, S3Server.Missing);
        string[] train = ["train", "digits", "--run-dir", Run, "--checkpoint-every", "4", "--json", $"--s3-endpoint={server.Endpoint}"];

        await RunAsync(0, [.. train, "--max-steps", "4"]);
        JsonElement resumed = TrainingResult.Parse((await RunAsync(0, [.. train, "--max-steps", "8", "--resume"])).Output[^1]);

        Assert.Equal((Run, 4), (resumed.RunDirectory(), resumed.GetProperty("resumed_from_step").GetInt32()));
        Assert.Equal((await runs.OnceAsync("digits", "--max-steps", "8")).Checksum(), resumed.Checksum());
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_run_of_two_nodes_is_resumed_and_read_elsewhere()
    {
        await using S3Server? server = await S3Server.StartAsync();
        Assert.SkipWhen(server is null, S3Server.Missing);
        using var client = new AmazonS3Client(
            S3Server.AccessKey, S3Server.SecretKey, new AmazonS3Config { ServiceURL = $"{server.Endpoint}", ForcePathStyle = true });
        var bucket = new S3Storage(client, S3Server.Bucket, "runs/a");
        string endpoint = $"--s3-endpoint={server.Endpoint}";
        string[] train = ["train", "digits", "--run-dir", Run, "--checkpoint-every", "4", "--json", endpoint];
        string[] launch = ["launch", "-n", "1", "--nodes", "2", $"--rendezvous=127.0.0.1:{LoopbackPorts.Free(1)[0]}", "--run-dir", Run];
        string[] onBoth = [.. train, "--strategy", "ddp", "--max-steps", "4"];
        await Task.WhenAll(Enumerable.Range(0, 2).Select(node => RunAsync(
            0, [.. launch, "--node-rank", $"{node}", "--", "dotnet", SkeinProcess.Program, .. onBoth])));
        var before = Objects();
        Assert.Superset(
            new HashSet<string> { "rank-1.log", "rank-1.metrics.jsonl", "rank-1.recorder", "model/model.safetensors", "summary.json" },
            before.Select(static found => found.Key).ToHashSet());

        Assert.Contains("--resume", (await RunAsync(2, train)).Errors[^1], StringComparison.Ordinal);
        Assert.Equal(before, Objects());

        JsonElement resumed = TrainingResult.Parse((await RunAsync(0, [.. train, "--max-steps", "8", "--resume"])).Output[^1]);
        Assert.Equal((Run, $"{Run}/model"), (resumed.RunDirectory(), resumed.GetProperty("model_directory").GetString()));
        using (var metrics = new StreamReader(bucket.OpenRead("", "metrics.jsonl", 0, 1 << 20)))
        {
            IEnumerable<JsonElement> lines = (await metrics.ReadToEndAsync(TestContext.Current.CancellationToken))
                .Split('\n', StringSplitOptions.RemoveEmptyEntries).Select(TrainingResult.Parse);
            Assert.Equal(
                Enumerable.Range(1, 8),
                lines.Where(static line => line.TryGetProperty("step", out _)).Select(static line => line.GetProperty("step").GetInt32()));
        }

        JsonElement evaluated = TrainingResult.Parse((await RunAsync(0, ["evaluate", Run, "digits", "--json", endpoint])).Output[^1]);
        double accuracy = evaluated.GetProperty("metrics").GetProperty("accuracy").GetDouble();
        Assert.Equal(resumed.GetProperty("test_accuracy").GetDouble(), accuracy, 1e-6);
        JsonElement state = TrainingResult.Parse((await RunAsync(0, ["top", Run, "--json", endpoint])).Output[^1]);
        Assert.Equal((Run, "finished"), (state.RunDirectory(), state.GetProperty("state").GetProperty("phase").GetString()));
        Assert.Empty(Directory.GetDirectories(folder, "skein-run-*", SearchOption.AllDirectories));

        await using var proxy = new FaultyS3Proxy(server)
        {
            Fault = static request => request.Target.Contains("result.txt", StringComparison.Ordinal) ? S3Fault.Denied : S3Fault.None,
        };
        string[] errors = (await RunAsync(1,
        [
            "launch", "-n", "1", "--run-dir", $"{Run}2", $"--s3-endpoint={proxy.Endpoint}", "--", "sh", "-c",
            "echo kept > $SKEIN_RUN_DIR/result.txt",
        ])).Errors;
        string copy = Regex.Match(errors[^1], "its files are in (.*)$").Groups[1].Value;
        Assert.Equal(["kept"], File.ReadLines(Path.Combine(copy, "result.txt")));

        // A lock that a slow server fails to delete is left to expire.
        (string Key, long, string)[] Objects() =>
            [.. bucket.ListObjects("").Where(static found => !found.Key.Contains("checkpoints.lock", StringComparison.Ordinal))];
    }

    private async Task<(string[] Output, string[] Errors)> RunAsync(int exitCode, string[] arguments)
    {
        string temporary = Directory.CreateDirectory(Path.Combine(folder, Path.GetRandomFileName())).FullName;
        await using var process = SkeinProcess.Start(
            [.. S3Server.Credentials, ("TMPDIR", temporary), ("SKEIN_JOB_SECRET", SkeinProcess.Secret(45))], arguments);
        Assert.True(await process.ExitAsync() == exitCode, string.Join('\n', process.Errors));
        return (process.Output, process.Errors);
    }
}
