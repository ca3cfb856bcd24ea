using Skein.Federated.Privacy;
using Skein.Federated.Strategies;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Workloads;

namespace Skein.Federated.Tests.Privacy;

/// <summary>Real training that is protected.</summary>
[Trait("Tier", "Full")]
public sealed class ProtectedTrainingTests : IDisposable
{
    private static readonly Workload Digits = Workload.Find("digits")!;
    private readonly WorkloadData data = Digits.LoadDataAsync(CancellationToken.None).Result;

    public void Dispose() => data.Dispose();

    [Theory]
    [InlineData("fedavg")]
    [InlineData("fedadam")]
    public async Task Secure_aggregation_ends_with_the_same_bits_as_the_plain_sum(string name)
    {
        Assert.Equal(await TrainAsync(isSecure: false), await TrainAsync(isSecure: true));

        async Task<string> TrainAsync(bool isSecure)
        {
            FederatedStrategy strategy = name == "fedadam" ? new FedAdam(0.01) : new FedAvg();
            using var simulation = Simulate(strategy, isSecure, dropout: 0.1);
            int dropped = 0;
            for (int round = 0; round < 4; round++)
            {
                FederatedRound done = await simulation.RunRoundAsync();
                Assert.True(done.IsApplied);
                dropped += done.Dropped.Count;
                Assert.Equal(done.Selected - done.Arrived, done.Dropped.Count);
            }

            Assert.InRange(dropped, 1, 10);
            return ParameterChecksum.Of(simulation.Model);
        }
    }

    [Fact]
    public async Task A_secure_round_of_too_few_is_refused()
    {
        using var simulation = Simulate(new FedAvg(), isSecure: true, dropout: 0.8);
        string before = ParameterChecksum.Of(simulation.Model);
        FederatedRound round = await simulation.RunRoundAsync();
        Assert.InRange(round.Arrived, 1, 5);
        Assert.False(round.IsApplied);
        Assert.Equal(before, ParameterChecksum.Of(simulation.Model));
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true, Traits = ["Duration", "Long"])]
    public async Task Digits_are_learnt_with_little_noise(bool isSecure)
    {
        var privacy = new ClientPrivacy(0.05, 1e-5, new Random(1).NextBytes) { Clip = 2 };
        using var simulation = Simulate(new FedAvg(), isSecure, privacy: privacy);
        FederatedRound round = await simulation.RunRoundAsync();
        for (int more = 0; more < 7; more++) round = await simulation.RunRoundAsync();
        Assert.Equal(privacy.Epsilon, round.Privacy!.Epsilon);
        Assert.Equal(1, round.Privacy.SamplingRate);
        EvaluationReport report = await simulation.EvaluateAsync(data.Test);
        Assert.InRange(report.Accuracy!.Value, 0.8, 1);
    }

    [Fact]
    public async Task Strategies_that_need_single_updates_are_refused_with_the_reason()
    {
        foreach (FederatedStrategy strategy in (FederatedStrategy[])[new Median(), new Scaffold(8), new FedNova()])
        {
            using var simulation = Simulate(strategy, isSecure: true);
            string message = (await Assert.ThrowsAsync<NotSupportedException>(() => simulation.RunRoundAsync())).Message;
            Assert.EndsWith($": {strategy.NeedsSingleUpdates}", message, StringComparison.Ordinal);
            Assert.Equal(0, simulation.Rounds);
        }
    }

    private FederatedSimulation Simulate(
        FederatedStrategy strategy, bool isSecure, double dropout = 0, ClientPrivacy? privacy = null) =>
        new(static () => Digits.CreateModel("mlp", 1), Digits.Loss, data.Train, new EvenPartition().Divide(data.Train, 8, seed: 2))
        {
            Strategy = strategy,
            Local = new LocalTraining(2, 16, 0.1),
            Dropout = dropout,
            Privacy = privacy,
            SecureAggregation = isSecure,
            Seed = 1,
            Workers = 2,
        };
}
