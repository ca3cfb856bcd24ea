using System.CommandLine;
using Skein.Cli.Federated;
using Skein.Federated.Privacy;
using Skein.Federated.Privacy.SecureAggregation;

namespace Skein.Cli.Tests;

/// <summary>Kinds of protection that do not go together, or make no sense.</summary>
public sealed class ProtectionUsageTests
{
    [Theory]
    [InlineData(
        "--strategy krum cannot be used with --secure-aggregation or with noise on updates, because …",
        "--strategy krum --noise-multiplier 1")]
    [InlineData("--strategy scaffold cannot be used …", "--strategy scaffold --secure-aggregation")]
    [InlineData("--clip requires --noise-multiplier or --target-epsilon", "--clip 2")]
    [InlineData("--clip is 'x': pass a number or adaptive", "--noise-multiplier 1 --clip x")]
    [InlineData("--clip adaptive works only …: pass a number", "--noise-multiplier 1 --clip adaptive --secure-aggregation")]
    [InlineData("unknown kind of privacy 'all'; choose one of: clients, updates, samples", "--noise-multiplier 1 --privacy all")]
    [InlineData("--threat-model requires --secure-aggregation", "--threat-model honest-but-curious")]
    [InlineData("--selection importance reveals …", "--noise-multiplier 1 --privacy samples --selection importance")]
    [InlineData("the noise multiplier is 0.01: …", "--noise-multiplier 0.01")]
    [InlineData("a noise multiplier of 2 leaves nothing for the updates of 10 clients: …", "--noise-multiplier 2 --clip adaptive")]
    [InlineData(
        "with a noise multiplier of 1 one round alone costs more than an epsilon of 0.5: raise the noise multiplier, or omit it",
        "--noise-multiplier 1 --target-epsilon 0.5")]
    public Task What_does_not_go_together_is_refused_with_the_reason(string message, string options) =>
        InProcess.RefusesAsync(message, ["federated", "simulate", .. options.Split(' ')]);

    [Fact]
    public void A_device_reads_its_policy_from_its_options()
    {
        ParseResult parsed = InProcess.Root.Parse(
            "federated client --require-secure-aggregation --min-sum-clients 7 --threat-model honest-but-curious --privacy samples "
            + "--min-noise-multiplier 2 --max-epsilon 3 --delta 1e-6");
        var expected = new DevicePolicy
        {
            RequiresSecureAggregation = true,
            MinimumSumClients = 7,
            ThreatModel = ThreatModel.HonestButCurious,
            Scope = PrivacyScope.Samples,
            MinimumNoiseMultiplier = 2,
            MaximumEpsilon = 3,
            Delta = 1e-6,
        };
        Assert.Equal(expected, PrivacyPolicySyntax.Read(parsed));
    }

    [Theory]
    [InlineData("the maximum epsilon is 0: …", "--max-epsilon", "0")]
    [InlineData("the minimum size of a secure sum is 2: …", "--min-sum-clients", "2")]
    [InlineData("delta is 1: …", "--delta", "1")]
    public Task A_device_policy_out_of_range_is_refused(string message, params string[] options) =>
        InProcess.RefusesAsync(message, ["federated", "client", "--server", "https://127.0.0.1:1", "--token-file", "none", .. options]);

    [Fact]
    public Task A_directory_without_a_ledger_is_refused() =>
        InProcess.RefusesAsync("/ has no ledger.jsonl: pass the directory of a federated run, "
            + "or its server's state directory", "federated", "audit", "/");
}
