using MathNet.Numerics.Distributions;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;
using Skein.Federated.Clients;
using Skein.Federated.Devices.Privacy.Noise;
using Skein.Federated.Privacy;
using Skein.Training.Data;
using Skein.Workloads.Tables;
using static TorchSharp.torch;

namespace Skein.Federated.Tests.Privacy;

/// <summary>
/// An attack on one run shows how much privacy there is at most (Steinke, Nasr and Jagielski 2023, "Privacy auditing with one (1) training
/// run"): of many made-up clients a coin decides which take part, and the attacker guesses from the model who did.
/// </summary>
public sealed class CanaryAuditTests
{
    private const int Canaries = 1000;
    private const double Delta = 1e-5;

    [Fact]
    public void What_an_attacker_finds_out_stays_below_the_claimed_epsilon_and_exceeds_it_without_noise()
    {
        var honest = new ClientPrivacy(1, Delta, new Random(1).NextBytes);
        double found = Attack(honest);
        Assert.InRange(found, 0.3, honest.Epsilon);

        // Of these bytes noise becomes 0.
        var broken = new ClientPrivacy(1, Delta, static bytes => bytes.Fill(0xFF));
        found = Attack(broken);
        Assert.Equal(honest.Epsilon, broken.Epsilon);
        Assert.InRange(found, 1.1 * broken.Epsilon, 10);
    }

    [Fact]
    public void The_same_holds_for_rows_that_are_clipped_in_batches()
    {
        var privacy = new SamplePrivacy(1, Delta);
        privacy.Begin(new(1, Canaries, 1), Canaries);

        Assert.InRange(AttackRows(privacy.Round!, new Random(1).NextBytes), 0.3, privacy.Epsilon);
        Assert.InRange(AttackRows(privacy.Round!, static bytes => bytes.Fill(0xFF)), 1.1 * privacy.Epsilon, 10);
    }

    // Each row has a category of its own, and a target whose gradient would be twenty times the clipping norm.
    private static double AttackRows(RoundPrivacy round, RandomBytes random)
    {
        bool[] isIn = TossCoins();
        var column = new CategoryEncoder { Name = "id", Values = [.. Enumerable.Range(0, Canaries).Select(static id => $"{id}")] };
        nn.Module<Tensor, Tensor> network = TableModels.Create(new TablePreprocessor([column], new Target("y")), "linear");
        using var model = new ClientModel(network, TableModels.Loss) { ClipsInBatches = true };
        using var data = new InMemoryDataset(arange(1, Canaries + 1, float32).unsqueeze(1), full(Canaries, 10f));
        var initial = new float[model.Length];
        int[] rows = [.. Enumerable.Range(0, Canaries).Where(canary => isIn[canary])];

        (ClientUpdate update, _, _) = model.TrainPrivately(
            0, initial, initial, data, rows, groups: null, new(1, Canaries, 1), new FedAvg(), round, batchSize: 1, random,
            TestContext.Current.CancellationToken);

        // The bias takes half of each squared norm. The categories' weights end the vector.
        float[] weights = update.Change.ToArray()[^Canaries..];
        Assert.True(model.ClipsInBatches);
        return Refute(Enumerable.Range(0, Canaries).Count(canary => weights[canary] > Math.Sqrt(0.5) / 2 == isIn[canary]));
    }

    private static bool[] TossCoins()
    {
        var coins = new Random(2);
        return [.. Enumerable.Range(0, Canaries).Select(_ => coins.Next(2) == 1)];
    }

    private static double Attack(ClientPrivacy privacy)
    {
        bool[] isIn = TossCoins();
        privacy.Draw(Canaries, 1);
        var sum = new ProtectedSum(privacy);
        for (int canary = 0; canary < Canaries; canary++)
        {
            if (!isIn[canary]) continue;
            // Each pulls at a parameter of its own, as hard as it may.
            float[] change = new float[Canaries];
            change[canary] = 1;
            sum.Receive(new ClientUpdate(canary, 1, 1, 1, change));
        }

        float[] model = new float[Canaries];
        sum.Complete(new FedAvg(), model);
        return Refute(Enumerable.Range(0, Canaries).Count(canary => model[canary] * Canaries > 0.5 == isIn[canary]));
    }

    /// <summary>Returns an ε that the training cannot have kept, with a confidence of 95 %.</summary>
    private static double Refute(int right)
    {
        double refuted = 0, possible = 20;
        while (possible - refuted > 1e-3)
        {
            double middle = (refuted + possible) / 2;
            if (ChanceOf(right, middle) < 0.05) refuted = middle;
            else possible = middle;
        }

        return refuted;
    }

    /// <summary>Returns the greatest chance of so many right guesses if that were the privacy (theorem 5.2).</summary>
    private static double ChanceOf(int right, double epsilon)
    {
        var guesses = new Binomial(1 / (1 + Math.Exp(-epsilon)), Canaries);
        double chance = AtLeast(right);
        return chance + (2 * Canaries * Delta * Enumerable.Range(1, right).Max(fewer => (AtLeast(right - fewer) - chance) / fewer));

        double AtLeast(int count) => 1 - guesses.CumulativeDistribution(count - 1);
    }
}
