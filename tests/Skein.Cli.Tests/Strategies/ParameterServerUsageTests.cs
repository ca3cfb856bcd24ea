using System.CommandLine;
using Skein.Cli.Launch;
using Skein.ParameterServer;

namespace Skein.Cli.Tests;

/// <summary>What does not fit of a job with parameter servers is one line that names it, before anything is started.</summary>
public sealed class ParameterServerUsageTests
{
    private const string Consistencies = "choose bsp, ssp:BOUND (BOUND a whole number of steps from 0 to 2147483647) or async";
    private const string NoSecret =
        "no secret for the job: set SKEIN_JOB_SECRET (or SKEIN_JOB_SECRET_FILE) to the output of: openssl rand -hex 32, " +
        "the same for every process";

    [Theory]
    [InlineData($"unknown consistency 'foo'; {Consistencies}", "--consistency", "foo")]
    [InlineData($"unknown consistency 'ssp:-1'; {Consistencies}", "--consistency", "ssp:-1")]
    [InlineData(
        "unknown staleness weighting 'foo'; choose none, inverse, exponential:RATE or polynomial:ALPHA (RATE and ALPHA " +
        "finite numbers above 0)",
        "--consistency", "async", "--staleness-weighting", "foo")]
    [InlineData(
        "--staleness-weighting needs --consistency ssp:BOUND or async: with bsp no gradient is stale", "--staleness-weighting", "inverse")]
    [InlineData(
        "--delay-compensation needs --consistency ssp:BOUND or async: with bsp no gradient is delayed", "--delay-compensation", "1")]
    [InlineData("--balance needs --consistency async: with bsp no worker may take more steps than another", "--balance")]
    [InlineData(
        "--balance needs --consistency async: with ssp:2 no worker may take more steps than another but for the bound",
        "--balance", "--consistency", "ssp:2")]
    [InlineData("--servers is 0: … 1", "--servers", "0")]
    [InlineData("--replicas is 3: … 1, or 2 …", "--replicas", "3")]
    [InlineData(
        "--straggler is '9:2': … RANK:FACTOR, … 0 to 1 … 1 to 1000",
        "--straggler", "9:2", "--workers", "2")]
    [InlineData("… both set the weight decay: keep one", "--server-optimizer", "sgd,weight-decay=1", "--weight-decay", "2")]
    [InlineData(
        "--compression is powersgd:2: parameter servers take fp16…topk:RATIO…signsgd…, " +
        "for all parameters alike",
        "--compression", "powersgd:2")]
    [InlineData("--compression is topk:0.1;bias=none: parameter servers take …", "--compression", "topk:0.1;bias=none")]
    [InlineData("--transport is shm… tcp", "--transport", "shm")]
    [InlineData("--algorithm needs --strategy ddp: …", "--algorithm", "ring")]
    [InlineData("… 'here': … HOST:PORT", "--coordinator", "here")]
    [InlineData(
        "--workers is 2, … skein train …",
        "--coordinator", "127.0.0.1:1", "--workers", "2")]
    public Task Training_refuses(string message, params string[] options) =>
        InProcess.RefusesAsync(message, ["train", "digits", "--strategy", "parameter-server", .. options]);

    [Theory]
    [InlineData("--servers", "2")]
    [InlineData("--coordinator", "127.0.0.1:1")]
    public Task Other_strategies_have_no_servers(params string[] options) =>
        InProcess.RefusesAsync($"{options[0]} needs --strategy parameter-server", ["train", "digits", .. options]);

    [Theory]
    [InlineData("no coordinator: give --coordinator HOST:PORT, or set SKEIN_COORDINATOR", "serve")]
    [InlineData(NoSecret, "serve", "--coordinator", "127.0.0.1:1")]
    [InlineData("… 'here': … HOST:PORT", "serve", "--coordinator", "here")]
    [InlineData(NoSecret, "coordinate")]
    [InlineData("--workers is 0: … 1", "coordinate", "--workers", "0")]
    [InlineData("--port is 70000: give a number from 0 to 65535", "coordinate", "--port", "70000")]
    [InlineData("--listen is 'here': give an IP address of this host", "serve", "--coordinator", "127.0.0.1:1", "--listen", "here")]
    [InlineData(
        "unknown workload 'mnist'; choose one of: digits, fashion-mnist, hospitals, lecture-ratings, synthetic-ratings, language-model…",
        "placement", "mnist")]
    [InlineData("unknown model of digits 'vast'; choose one of: mlp", "placement", "digits", "--model", "vast")]
    [InlineData(
        "5 servers … 4 parameters… server 4 …",
        "placement", "digits", "--servers", "5")]
    public Task The_parts_refuse(string message, params string[] arguments) =>
        InProcess.RefusesAsync(message, ["parameter-server", .. arguments]);

    [Fact]
    public async Task The_placement_names_every_slice()
    {
        var (code, output, errors) = await InProcess.RunAsync("parameter-server", "placement", "fashion-mnist", "--servers", "3");
        Assert.Equal(0, code);
        Assert.Empty(errors);
        Assert.Equal("server 0: 67,232 elements (32.5 %)", output[0]);
        Assert.Equal(3, output.Count(line => line.StartsWith("server ", StringComparison.Ordinal)));
        Assert.Equal(
            ["  7.weight         66,902 from 0", "  7.weight         66,901 from 66,902", "  7.weight         66,901 from 133,803"],
            output.Where(line => line.StartsWith("  7.weight ", StringComparison.Ordinal)));
        Assert.DoesNotContain("", output);
    }

    [Theory]
    [InlineData("-n 4 --consistency async", false)]
    [InlineData("-n 4 --consistency ssp:2 --step-every-push", true)]
    public void A_launched_program_chooses_its_step_rule(string options, bool stepsEveryPush)
    {
        ParseResult parsed = InProcess.Root.Parse($"launch --servers 1 {options} -- program");

        JobSettings settings = LaunchCommand.ReadOptions(parsed).Servers!.Settings;

        Assert.Equal(stepsEveryPush, settings.StepsEveryPush);
    }

    [Fact]
    public Task Synchronous_servers_cannot_step_on_every_push() => InProcess.RefusesAsync(
        "--step-every-push needs --consistency…", "launch", "-n", "2", "--servers", "1", "--step-every-push", "--", "program");
}
