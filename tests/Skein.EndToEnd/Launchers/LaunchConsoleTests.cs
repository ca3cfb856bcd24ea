using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>The input and the progress lines of a launched program, and a rank that a debugger holds.</summary>
[Trait("Part", "clusters")]
[Trait("Platform", "Unix")]
[Trait("Workers", "Cold")]
public sealed class LaunchConsoleTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-console-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public async Task Only_rank_0_gets_the_input_and_what_it_does_not_read_is_left()
    {
        const string Script = """printf 'one\ntwo\n' | { dotnet "$0" launch -n 2 -- sh -c 'read line; echo "got $line"'; cat; }""";
        await using var shell = SkeinProcess.StartProgram("sh", [], "-c", Script, SkeinProcess.Program);
        Assert.Equal(0, await shell.ExitAsync());
        Assert.Equal(["[0] got one", "[1] got ", "two"], shell.Output.Order(StringComparer.Ordinal));
    }

    [Fact]
    public async Task A_pipe_and_the_log_get_only_the_last_version_of_a_progress_line()
    {
        (int code, string[] output, _) =
            await SkeinProcess.RunAsync("launch", "-n", "1", "--run-dir", directory, "--", "printf", @"\r1 of 2\r2 of 2\r\nend\n");
        Assert.Equal(0, code);
        Assert.Equal(["[0] 2 of 2", "[0] end"], output);
        Assert.Equal("2 of 2\nend\n", await File.ReadAllTextAsync(Path.Combine(directory, "rank-0.log")));
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public async Task A_stopped_rank_outlasts_the_timeout_of_a_job_that_is_being_debugged()
    {
        const int Continue = 18, Stop = 19;
        string end = Path.Combine(directory, "end");
        await using var job = SkeinProcess.Start(
            [("SKEIN_DEBUG_RANK", "any"), ("SKEIN_TIMEOUT_SECONDS", "0.001")],
            "launch", "-n", "2", "--", "dotnet", Path.Combine(AppContext.BaseDirectory, "Skein.TestWorker.dll"), "all-reduce-until", end);
        await job.WaitForLinesAsync(2, static line => line.EndsWith("running", StringComparison.Ordinal));
        int rank = job.Worker(1);
        SkeinProcess.Signal(rank, Stop);
        await Poll.UntilAsync(() => File.ReadAllText($"/proc/{rank}/stat").Contains(") T ", StringComparison.Ordinal));
        await File.WriteAllTextAsync(end, "");
        SkeinProcess.Signal(rank, Continue);
        Assert.Equal(0, await job.ExitAsync());
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public async Task The_rank_to_debug_prints_its_process_id_although_its_output_is_hidden()
    {
        await using var job = SkeinProcess.Start(
            [("SKEIN_DEBUG_RANK", "1")], "launch", "-n", "2", "--show", "rank-0", "--", "dotnet", SampleTests.PathOf("QuickStart"));
        await Poll.UntilAsync(() => job.Errors.Any(static line => line.Contains("debug rank 1", StringComparison.Ordinal)));
        Assert.Contains(job.Errors, line => line.Contains($" {job.Worker(1)} ", StringComparison.Ordinal));
        job.Signal(SkeinProcess.Interrupt);
        Assert.Equal(130, await job.ExitAsync());
    }

    [Theory]
    [InlineData("2")]
    [InlineData("first")]
    public async Task A_rank_to_debug_that_the_job_lacks_is_refused(string rank)
    {
        await using var job = SkeinProcess.Start([("SKEIN_DEBUG_RANK", rank)], "launch", "-n", "2", "--", "echo", "started");
        Assert.NotEqual(0, await job.ExitAsync());
        Assert.Contains("SKEIN_DEBUG_RANK", Assert.Single(job.Errors), StringComparison.Ordinal);
        Assert.Empty(job.Output);
    }
}
