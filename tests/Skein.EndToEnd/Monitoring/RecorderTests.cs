using System.Diagnostics;
using System.Text.Json;
using Skein.Hosting.Observability;

namespace Skein.EndToEnd;

/// <summary>After every way to end, <c>skein recorder</c> tells what each rank did, and who was missing where.</summary>
[Trait("Part", "faults")]
[Trait("Platform", "Linux")]
[Trait("Workers", "Cold")]
public sealed class RecorderTests : IDisposable
{
    private static readonly string Worker = Path.Combine(AppContext.BaseDirectory, "Skein.TestWorker.dll");

    private readonly string directory = Directory.CreateTempSubdirectory("skein-recorder-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData("all-reduce-forever 1000")]
    [InlineData("abort")]
    public async Task A_killed_rank_has_left_its_calls(string scenario)
    {
        JsonElement found = await FailAsync(scenario.Split(' '));
        JsonElement[] ranks = [.. found.GetProperty("ranks").EnumerateArray()];
        Assert.Equal(JsonValueKind.Null, ranks[1].GetProperty("ending").ValueKind);
        Assert.False(ranks[1].GetProperty("is_running").GetBoolean());
        Assert.Contains("rank 1 was lost", ranks[0].GetProperty("ending").GetString(), StringComparison.Ordinal);
        Assert.All(ranks, static rank =>
        {
            long calls = rank.GetProperty("calls").GetInt64();
            JsonElement[] entries = [.. rank.GetProperty("entries").EnumerateArray()];
            // A rank that is killed may have counted a call that it has not written down.
            long torn = calls - entries[^1].GetProperty("number").GetInt64();
            Assert.InRange(torn, 0, rank.GetProperty("ending").ValueKind is JsonValueKind.Null ? 1 : 0);
            long kept = calls - rank.GetProperty("dropped").GetInt64();
            Assert.InRange(entries.Length, kept - torn, kept);
        });
    }

    [Fact]
    public async Task A_rank_that_never_came_is_named_with_the_place_where_it_was_last()
    {
        var job = Stopwatch.StartNew();
        JsonElement found = await FailAsync("leave-out", "forever");
        AssertFound("missing-collective", 1);
        JsonElement open = Assert.Single(found.GetProperty("open").EnumerateArray());
        Assert.Equal([0], open.GetProperty("entered").Deserialize<int[]>()!);
        Assert.Equal([1], open.GetProperty("missing").Deserialize<int[]>()!);
        // The wait lasted for the job's timeout, and lies within the job.
        Assert.InRange(open.GetProperty("waited_seconds").GetDouble(), 2.5, job.Elapsed.TotalSeconds);
        Assert.Matches(
            @"^rank 0 called AllReduce #12 \(float32 × 10, sum, \S+\) at Skein.TestWorker/Scenarios.cs:\d+, and waited \d+.\d s; "
            + @"rank 1 never did: .* #11 at Skein.TestWorker/Scenarios.cs:\d+, and it ",
            open.GetProperty("description").GetString());
    }

    [Fact]
    public async Task A_call_that_one_rank_has_left_out_is_found_long_after()
    {
        JsonElement found = await FailAsync("leave-out", "once");
        AssertFound("missing-collective", 1);
        string description = Assert.Single(found.GetProperty("open").EnumerateArray()).GetProperty("description").GetString()!;
        Assert.Matches(
            @"; rank 1 skipped AllReduce #12 \(float32 × 10, sum, \S+\) at Skein.TestWorker/Scenarios.cs:\d+$", description);
        await using var shown = SkeinProcess.StartWarm("recorder", directory);
        Assert.Equal(0, await shown.ExitAsync());
        Assert.Contains(description, shown.Output);
        Assert.Single(shown.Output, static line => line.StartsWith("world ", StringComparison.Ordinal));
    }

    [Fact]
    public async Task Different_calls_are_shown_with_both_places()
    {
        await FailAsync("different-calls");
        Assert.Matches(
            @"rank 0 called AllReduce #3 .* at Skein.TestWorker/Scenarios.cs:\d+, rank 1 called Broadcast #3 .* at ",
            AssertFound("mismatched-collective", null));
    }

    private string AssertFound(string cause, int? rank)
    {
        Finding found = Assert.Single(Diagnosis.Of(directory));
        Assert.Equal((cause, rank), (found.Cause, found.Rank));
        return found.Evidence;
    }

    private async Task<JsonElement> FailAsync(params string[] scenario)
    {
        // The timeout also limits the rendezvous, so it is short only where nothing else ends the job.
        string timeout = scenario is ["leave-out", "forever"] ? "3" : "60";
        await using var job = SkeinProcess.Start(
            [("SKEIN_TIMEOUT_SECONDS", timeout)],
            ["launch", "-n", "2", "--run-dir", directory, "--", "dotnet", Worker, .. scenario]);
        if (scenario is ["all-reduce-forever", ..])
        {
            await job.WaitForLinesAsync(2, static line => line.EndsWith("running", StringComparison.Ordinal));
            SkeinProcess.Signal(job.Worker(1), SkeinProcess.Kill);
        }

        Assert.NotEqual(0, await job.ExitAsync());
        await using var shown = SkeinProcess.StartWarm("recorder", directory, "--json");
        Assert.True(await shown.ExitAsync() == 0, string.Join('\n', shown.Errors));
        return TrainingResult.Parse(shown.Output[^1]);
    }
}
