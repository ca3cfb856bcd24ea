using System.Text.Json;
using Skein.Federated.Privacy;
using Skein.TestKit;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>Released private federations continue in this process, and end with the release's statements and accounts.</summary>
[Trait("Tier", "Full")]
public sealed class ReleasedPrivacyTests
{
    [Fact]
    public async Task Sites_that_add_the_noise_add_further_rounds_to_their_accounts()
    {
        using var files = new ReleaseScenario("83a15663/private-sites");
        var privacy = new PrivacySettings { Scope = PrivacyScope.Samples, DeviceSamples = 150, NoiseMultiplier = 2 };
        double[] spent = files.ReadEpsilons();

        await AssertContinuesAsync(files, job => job with { Rounds = 4, Privacy = privacy });

        double[] epsilons = files.ReadEpsilons();
        Assert.Equal(spent, epsilons[..^2]);
        Assert.Equal(epsilons.Distinct().Order(), epsilons);
    }

    [Fact]
    public async Task Sites_that_trust_the_coordinator_add_a_second_training_to_their_accounts()
    {
        using var files = new ReleaseScenario("83a15663/private-coordinator");
        var privacy = new PrivacySettings { Scope = PrivacyScope.Clients, NoiseMultiplier = 2 };
        await AssertContinuesAsync(files, job => job with { Rounds = 1, NewRun = true, Privacy = privacy, IsRehearsal = true });
    }

    [Fact]
    public async Task Sites_keep_their_stored_policies_and_the_epsilon_includes_that_of_the_initial_model()
    {
        using var files = new ReleaseScenario("eee8a3ee/private-policies");
        var privacy = new PrivacySettings { Scope = PrivacyScope.Samples, DeviceSamples = 2000, NoiseMultiplier = 2 };
        await AssertContinuesAsync(files, job => job with { Rounds = 4, InitFrom = files.PathOf("first"), Privacy = privacy });
    }

    private static async Task AssertContinuesAsync(ReleaseScenario files, Func<CoordinatorJob, CoordinatorJob> change)
    {
        var federation = new ReleasedFederation(files);
        RecordedCommand[] sites = [.. files.For("site")];
        DeviceResult[] results = [];

        await ReleasedFederation.RunAsync(change(federation.DescribeCoordinator()), async (endpoint, token) =>
        {
            IEnumerable<DeviceJob> jobs = sites.Select(site => new DeviceJob
            {
                Options = federation.DescribeClient(endpoint, $"device-{site.Command}"),
                Data = files.PathOf($"site-{site.Command}.csv"),
                RunDirectory = files.PathOf($"site-{site.Command}"),
            });
            results = await Task.WhenAll(jobs.Select(job => job.RunAsync(token)));
        });

        Assert.Equal(2, results.Length);
        Assert.Empty(sites.Zip(results).SelectMany(static site => site.First.Differences(ToJson(site.Second))));
        Assert.Empty(files.For("privacy").SelectMany(file => file.Differences(File.ReadAllText(files.PathOf(file.Command)))));
    }

    private static string ToJson(DeviceResult result) => JsonSerializer.Serialize(result, TrainSummary.Json);
}
