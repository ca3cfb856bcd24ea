using System.Text.Json;
using Skein.TestKit;

namespace Skein.EndToEnd;

[Trait("Workers", "Cold")]
public sealed class CommandLineTests
{
    // One of each command, as a process; Skein.Cli.Tests has the other messages.
    [Theory]
    [InlineData("skein: Required command was not provided")]
    [InlineData("skein: --epochs is 0", "train", "digits", "--epochs", "0")]
    [InlineData("skein: -n is 0", "launch", "-n", "0", "--", "true")]
    [InlineData("skein: --sizes contains the invalid size '1'", "bench", "allreduce", "--sizes", "1,5KiB")]
    [InlineData("skein: --memory is '24'", "plan", "digits", "--memory", "24")]
    [InlineData("skein: --prompt is empty", "generate", "here", "--prompt", "")]
    [InlineData("skein: no coordinator: give --coordinator HOST:PORT, or set SKEIN_COORDINATOR", "parameter-server", "serve")]
    [InlineData("skein: --workers is 0", "parameter-server", "coordinate", "--workers", "0")]
    [InlineData("skein: unknown workload 'mnist'", "parameter-server", "placement", "mnist")]
    [Trait("Platform", "Unix")]
    public async Task Bad_usage_is_one_line_and_code_2(string message, params string[] arguments)
    {
        var (code, output, errors) = await SkeinProcess.RunAsync(arguments);
        Assert.Equal(2, code);
        Assert.Empty(output);
        Assert.StartsWith(message, Assert.Single(errors), StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("no-such-program", "skein: no program 'no-such-program' on PATH")]
    [InlineData("./no-such-program", "skein: no such program: ./no-such-program")]
    [InlineData("/etc/passwd", "skein: /etc/passwd is not executable")]
    public async Task A_program_that_cannot_be_started_is_one_line_and_code_1(string program, string message)
    {
        var (code, _, errors) = await SkeinProcess.RunAsync("launch", "-n", "4", "--", program);
        Assert.Equal(1, code);
        Assert.StartsWith(message, Assert.Single(errors), StringComparison.Ordinal);
    }

    [Fact]
    public async Task Verbose_adds_the_stack_trace()
    {
        var (_, _, errors) = await SkeinProcess.RunAsync("launch", "-n", "1", "--verbose", "--", "no-such-program");
        Assert.Contains(errors, line => line.StartsWith("   at Skein.", StringComparison.Ordinal));
    }

    [Fact]
    [Trait("Platform", "Unix")]
    public async Task A_programs_own_options_are_its_own()
    {
        var (code, output, _) = await SkeinProcess.RunAsync("launch", "-n", "1", "--", "echo", "--json", "-n", "@file", "--", "--nodes");
        Assert.Equal(0, code);
        Assert.Equal(["[0] --json -n @file -- --nodes"], output);
    }

    [Fact]
    public async Task Doctor_tries_a_mesh_and_says_which_rank_is_where()
    {
        var (code, output, errors) = await SkeinProcess.RunAsync("doctor", "--mesh", "dp=2,tp=3", "--json");
        Assert.True(code == 0, string.Join('\n', errors));
        using var json = JsonDocument.Parse(output[^1]);
        var mesh = json.RootElement.GetProperty("checks").EnumerateArray().Last();
        Assert.Equal("ok", mesh.GetProperty("status").GetString());
        var grid = mesh.GetProperty("detail").GetString()!.Split('\n', StringSplitOptions.TrimEntries);
        Assert.Equal("mesh dp=2,pp=1,tp=3", grid[0]);
        Assert.Equal("rank 4: dp 1, pp 0, tp 1", grid[5]);

        (code, _, errors) = await SkeinProcess.RunAsync("doctor", "--mesh", "dp=2,up=2");
        Assert.Equal(2, code);
        MessageAssert.Names("skein: mesh 'dp=2,up=2'…'up=2'…dp=N,pp=N,tp=N", Assert.Single(errors));
    }

    [Fact]
    public async Task Doctor_is_green_and_says_so_in_json()
    {
        var (code, output, errors) = await SkeinProcess.RunAsync("doctor", "--json");
        Assert.True(code == 0, string.Join('\n', errors));
        using var json = JsonDocument.Parse(output[^1]);
        Assert.True(json.RootElement.GetProperty("ok").GetBoolean());
        var checks = json.RootElement.GetProperty("checks").EnumerateArray().ToDictionary(
            check => check.GetProperty("name").GetString()!, check => check.GetProperty("status").GetString());
        Assert.All(["runtime", "cpu", "libtorch", "tcp", "ports", "shm", "torchsharp"], name => Assert.Equal("ok", checks[name]));
        Assert.All(["mpi", "gpu", "redis"], name => Assert.Contains(checks[name], (string[])["ok", "absent"]));
        var patches = json.RootElement.GetProperty("patches").EnumerateArray().Select(patch => patch.GetProperty("name").GetString());
        Assert.Equal(Cli.Doctor.Patch.All.Select(patch => patch.Name), patches);
        Assert.StartsWith("This machine is ready", errors[^1], StringComparison.Ordinal);
        Assert.DoesNotContain(errors, static line => line.Contains("handle-lifetimes", StringComparison.Ordinal));
    }
}
