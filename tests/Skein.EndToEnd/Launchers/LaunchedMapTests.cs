using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>A program that maps tables as the ranks of real launchers.</summary>
[Trait("Part", "clusters")]
[Trait("Platform", "Linux")]
public sealed class LaunchedMapTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-map-").FullName;

    public LaunchedMapTests() => MapProgram.Install(folder);

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task Rank_0_is_killed_in_the_second_map_and_the_same_launch_finishes()
    {
        await using SkeinProcess job = Launch(folder, [("KILL_AT", "2:1500")], ["-n", "2", "--elastic", "2:2"], "first", "result");

        await AssertMappedTwiceAsync(job);
        Assert.True(Directory.Exists($"{folder}/killed"));
        Assert.Empty(Directory.GetFiles($"{folder}/result", "*.tmp"));
    }

    [Theory]
    [InlineData("SLOW_IN", "2")]
    [InlineData("HANG_AT", "2:4900", Traits = ["Duration", "Long"])]
    public async Task SIGTERM_asks_for_a_requeue_and_the_next_launch_finishes(string variable, string value)
    {
        await using SkeinProcess stopped = Launch(folder, [(variable, value)], ["-n", "2"], "first", "result");
        await stopped.WaitForLinesAsync(1, static line => line.EndsWith("waiting", StringComparison.Ordinal));

        stopped.Signal(SkeinProcess.Terminate);

        Assert.Equal(75, await stopped.ExitAsync());
        await using SkeinProcess resumed = Launch(folder, [], ["-n", "1"], "first", "result");
        await AssertMappedTwiceAsync(resumed);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_map_into_a_bucket_survives_a_killed_rank_and_is_read_back()
    {
        await using S3Server? server = await S3Server.StartAsync();
        Assert.SkipWhen(server is null, S3Server.Missing);
        (string, string?)[] variables =
            [.. S3Server.Credentials, ("AWS_ENDPOINT_URL", server.Endpoint.OriginalString), ("KILL_AT", "1:4900")];

        await using SkeinProcess job = Launch(folder, variables, ["-n", "2", "--elastic", "1:2"], $"s3://{S3Server.Bucket}/a", "result");
        await AssertMappedTwiceAsync(job);

        // The finished outputs are replaced by staged parts.
        await using SkeinProcess again = Launch(folder, variables, ["-n", "2"], $"s3://{S3Server.Bucket}/a", "result");
        await AssertMappedTwiceAsync(again);
    }

    [Fact]
    public async Task Hosts_that_do_not_share_the_output_are_refused()
    {
        string rendezvous = $"127.0.0.1:{LoopbackPorts.Free()}";

        await using SkeinProcess first = StartNode(0), second = StartNode(1);

        Assert.NotEqual(0, await first.ExitAsync());
        Assert.NotEqual(0, await second.ExitAsync());
        MessageAssert.Names("do not share the output result", string.Concat([.. first.Output, .. second.Output]));
        Assert.Empty(Directory.GetFileSystemEntries($"{folder}/host0"));

        SkeinProcess StartNode(int node) => Launch(
            Directory.CreateDirectory($"{folder}/host{node}").FullName, [("SKEIN_JOB_SECRET", SkeinProcess.Secret(1))],
            ["-n", "1", "--nodes", "2", "--node-rank", $"{node}", "--rendezvous", rendezvous], "result");
    }

    private SkeinProcess Launch(string host, (string, string?)[] variables, string[] options, params string[] outputs) =>
        SkeinProcess.StartIn(host, "dotnet", variables,
            [SkeinProcess.Program, "launch", .. options, "--", "dotnet", .. MapProgram.ListArguments(folder, outputs)]);

    private async Task AssertMappedTwiceAsync(SkeinProcess job)
    {
        Assert.True(await job.ExitAsync() == 0, string.Join('\n', [.. job.Output, .. job.Errors]));
        MapProgram.AssertMappedTwice(folder);
    }
}
