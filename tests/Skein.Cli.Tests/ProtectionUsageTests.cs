namespace Skein.Cli.Tests;

/// <summary>Kinds of protection that do not go together, or make no sense.</summary>
public sealed class ProtectionUsageTests
{
    [Theory]
    [InlineData(
        "--strategy krum goes neither with --secure-aggregation nor with noise on updates, since it looks at the updates of single …",
        "--strategy krum --noise-multiplier 1")]
    [InlineData("--strategy scaffold goes neither …", "--strategy scaffold --secure-aggregation")]
    [InlineData("--clip is about noise, and there is none: give --noise-multiplier or --target-epsilon too", "--clip 2")]
    [InlineData("--clip is 'x': give a number, or adaptive", "--noise-multiplier 1 --clip x")]
    [InlineData("--clip adaptive needs a count …: give a number", "--noise-multiplier 1 --clip adaptive --secure-aggregation")]
    [InlineData("unknown kind of privacy 'all'; choose one of: clients, updates, samples", "--noise-multiplier 1 --privacy all")]
    [InlineData("the noise multiplier is 0.01: …", "--noise-multiplier 0.01")]
    [InlineData("a noise multiplier of 2 leaves nothing for the updates of 10 clients: …", "--noise-multiplier 2 --clip adaptive")]
    [InlineData(
        "with a noise multiplier of 1 one round alone costs more than an epsilon of 0.5: give more noise, or leave it out",
        "--noise-multiplier 1 --target-epsilon 0.5")]
    public Task What_does_not_go_together_is_refused_with_the_reason(string message, string options) =>
        InProcess.RefusesAsync(message, ["federated", "simulate", .. options.Split(' ')]);

    [Fact]
    public Task A_directory_without_a_ledger_is_refused() =>
        InProcess.RefusesAsync("/ has no ledger.jsonl: give the directory of a federated run, "
            + "or the state of its server", "federated", "audit", "/");
}
