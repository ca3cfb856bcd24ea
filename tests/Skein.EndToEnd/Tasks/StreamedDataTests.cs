using System.Text;
using System.Text.Json;
using Amazon.Runtime;
using Amazon.S3;
using Skein.TestKit;
using Skein.Training.Checkpointing;

namespace Skein.EndToEnd;

/// <summary>Commands on tables that are streamed, or in a bucket of a real server.</summary>
[Trait("Part", "tasks")]
public sealed class StreamedDataTests(TrainingRuns runs) : IDisposable
{
    private static readonly string[] Rows =
        [.. Enumerable.Range(0, 2000).Select(static i => $"{i * 37 % 101}.5,c{i % 7},{(i * 37 % 101 < 50 ? "low" : "high")}")];

    private readonly string folder = Directory.CreateTempSubdirectory("skein-streamed-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Streamed_run_resumes_on_other_workers_and_notices_a_changed_file()
    {
        string data = PathOf("t.csv");
        await File.WriteAllTextAsync(data, Csv(Rows), TestContext.Current.CancellationToken);
        string[] train = ["train", data, "--target", "y", "--checkpoint-every", "10"];
        JsonElement memory = await runs.AgainAsync([.. train[1..], "--max-steps", "20", "--run-dir", PathOf("memory")]);

        string[] streamed = [.. train, "--run-dir", PathOf("streamed")];
        Assert.Contains("of encoded rows from", (await RunAsync([.. streamed, "--max-steps", "10", "--workers", "2"])).Errors);
        (string resumed, string quiet) = await RunAsync([.. streamed, "--max-steps", "20", "--resume"]);
        await File.WriteAllTextAsync(data, Csv(Rows.Reverse()), TestContext.Current.CancellationToken);
        (_, string refusal) = await RunAsync([.. streamed, "--max-steps", "21", "--resume"], exitCode: 2);

        TrainingResult.AssertSameLosses(memory.Losses()[^10..], TrainingResult.Parse(resumed).Losses()[^10..]);
        Assert.DoesNotContain("changed", quiet);
        Assert.Contains("other preprocessing", refusal);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Commands_read_a_bucket_once_despite_cut_connections_and_explain_failures()
    {
        await using S3Server? server = await S3Server.StartAsync();
        Assert.SkipWhen(server is null, S3Server.Missing);
        using var client = new AmazonS3Client(
            new BasicAWSCredentials(S3Server.AccessKey, S3Server.SecretKey),
            new AmazonS3Config { ServiceURL = server.Endpoint.OriginalString, ForcePathStyle = true });
        var bucket = new S3Storage(client, S3Server.Bucket);
        bucket.Write("t", "part-2.csv", new MemoryStream(Encoding.UTF8.GetBytes(Csv(Rows[..500]))));
        bucket.Write("t", "part-10.csv", new MemoryStream(Encoding.UTF8.GetBytes(Csv(Rows[500..]))));
        await using var proxy = new FaultyS3Proxy(server);
        proxy.Inject(S3Fault.CutBody, 2, static request => request.Range is not null);
        string url = $"s3://{S3Server.Bucket}/t", endpoint = $"--s3-endpoint={proxy.Endpoint}";

        await RunAsync(["train", url, endpoint, "--target", "y", "--max-steps", "5", "--workers", "2", "--run-dir", PathOf("run")]);
        await RunAsync(["predict", PathOf("run"), $"{url}/*.csv", endpoint, "--output", PathOf("scores.csv")]);
        await RunAsync(["data", "convert", $"{url}/", PathOf("copy.csv"), endpoint]);

        Assert.Equal(Rows, File.ReadLines(PathOf("copy.csv")).Skip(1));
        Assert.Equal(Rows.Length + 1, File.ReadLines(PathOf("scores.csv")).Count());
        Assert.Equal(2, proxy.Requests.Count(static request => request.Range?.StartsWith("bytes=0-", StringComparison.Ordinal) == true));
        bucket.Write("out.csv", "part-00002.csv", new MemoryStream("stale"u8.ToArray()));
        await using var ranks = SkeinProcess.Start(
            [.. S3Server.Credentials], "launch", "-n", "2", "--", "dotnet", SkeinProcess.Program, "predict", PathOf("run"), url, endpoint,
            "--output", $"s3://{S3Server.Bucket}/out.csv");
        Assert.Equal(0, await ranks.ExitAsync());
        Assert.Equal(["_SUCCESS", "part-00000.csv", "part-00001.csv"], bucket.Files("out.csv").Keys.Order(StringComparer.Ordinal));
        await RunAsync(["data", "convert", $"s3://{S3Server.Bucket}/out.csv/", PathOf("parts.csv"), endpoint]);
        Assert.Equal(Rows.Length + 1, File.ReadLines(PathOf("parts.csv")).Count());
        Assert.Contains("s3://absent", (await RunAsync(["data", "inspect", "s3://absent/t", endpoint], exitCode: 2)).Errors);
        proxy.Fault = static _ => S3Fault.Denied;
        Assert.Contains("AWS_ACCESS_KEY_ID", (await RunAsync(["data", "inspect", url, endpoint], exitCode: 1)).Errors);
    }

    private static string Csv(IEnumerable<string> rows) => string.Join('\n', ["x,c,y", .. rows, ""]);

    private string PathOf(string name) => Path.Combine(folder, name);

    private async Task<(string Result, string Errors)> RunAsync(string[] arguments, int exitCode = 0)
    {
        await using var process = SkeinProcess.Start(
            [.. S3Server.Credentials, ("XDG_CACHE_HOME", folder), ("SKEIN_DATA_MEMORY", "0B")], [.. arguments, "--json"]);
        int code = await process.ExitAsync();
        string errors = string.Join('\n', process.Errors);
        Assert.True(code == exitCode, $"exit code {code}: {errors}");
        return (process.Output.LastOrDefault(""), errors);
    }
}
