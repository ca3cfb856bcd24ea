using System.Numerics.Tensors;
using Skein.Federated.Devices.Privacy.Accounting;
using Skein.Federated.Devices.Updates;
using Skein.Federated.Ledger;
using Skein.Federated.Privacy;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using TorchSharp.Modules;
using static TorchSharp.torch;
using Tensor = TorchSharp.torch.Tensor;

namespace Skein.Federated.Tests.Privacy;

/// <summary>What a client releases differs between neighbouring data by no more than its epsilon assumes.</summary>
public sealed class GuaranteeTests
{
    private static readonly InMemoryDataset Data = new(arange(64 * 4).reshape(64, 4).sin().to(float32) + 137, arange(64).remainder(2));

    [Theory]
    [InlineData(3, 1)]
    [InlineData(10, 9)]
    public void Epsilon_of_updates_covers_two_opposite_updates(double noise, int rounds)
    {
        var privacy = new ClientPrivacy(noise, 1e-5) { IsLocal = true, Clip = 0.5 };
        for (int round = 0; round < rounds; round++) privacy.Draw(10, 0.1);
        float[] one = [100], other = [-100];
        privacy.Noise.Apply(one, new Random(1).NextBytes);
        privacy.Noise.Apply(other, new Random(1).NextBytes);

        double exact = ExactGaussian.Epsilon(Math.Sqrt(rounds) * (one[0] - other[0]) / (noise * 0.5));
        Assert.InRange(privacy.Epsilon, exact, 1.15 * exact);
    }

    [Fact]
    public void A_ledger_with_updates_at_half_their_sensitivity_opens_with_the_correct_epsilon()
    {
        var accountant = new RenyiAccountant();
        accountant.Spend(new SampledGaussian(1, 1.5));
        var stated = new RoundPrivacy(PrivacyScope.Updates, 1, 1.5, 1, 1, 1e-5, accountant.CostAt(1e-5).Epsilon);
        string path = Path.GetTempFileName();
        try
        {
            using (var ledger = new RoundLedger(path)) ledger.Add(new LedgerEntry(1, ["0"], 1, [], true, false, stated, ""));
            LedgerEntry entry = Assert.Single(RoundLedger.Verify(path, out _));

            double exact = ExactGaussian.Epsilon(2 / 1.5);
            Assert.InRange(entry.Privacy!.Epsilon, exact, 1.15 * exact);
            Assert.Equal(stated.Epsilon, entry.UnderstatedEpsilon);
        }
        finally
        {
            File.Delete(path);
        }
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task One_more_sample_moves_the_model_by_one_clipped_gradient_at_most(bool isSecure)
    {
        // The same noise on both, a thousand times the clipping norm: any dependence of its scale on the count would dominate.
        float[] with = await TrainAsync(21), without = await TrainAsync(20);

        // One full-batch step of size 0.1, divided by the 20 samples of each of the 3 clients.
        Assert.InRange(TensorPrimitives.Distance(with, without), 1e-6, 1.01 * 0.1 / 60);

        async Task<float[]> TrainAsync(int samples)
        {
            IReadOnlyList<int>[] clients =
                [[.. Enumerable.Range(0, samples)], [.. Enumerable.Range(21, 20)], [.. Enumerable.Range(41, 20)]];
            using var simulation = new FederatedSimulation(Linear, Loss, Data, clients)
            {
                Local = new LocalTraining(1, 20, 0.1),
                Privacy = new SamplePrivacy(1000, 1e-5, new Random(1).NextBytes),
                SamplesPerClient = 20,
                SecureAggregation = isSecure,
            };
            await simulation.RunRoundAsync();
            return ParametersOf(simulation.Model);
        }
    }

    [Fact]
    public async Task One_more_group_moves_the_model_by_its_clipped_mean_gradient_and_epsilon_covers_that()
    {
        const int Visits = 100, Others = 20;
        const double Noise = 2, Clip = 0.5, Rate = 0.1;
        float[] inputs = [.. Enumerable.Range(0, 4 * (Visits + Others)).Select(static at => 3 + MathF.Sin(at))];
        long[] labels = [.. Enumerable.Range(0, Visits + Others).Select(static row => row % 5 == 0 ? 1L : 0)];
        using var data = new InMemoryDataset(tensor(inputs).reshape(-1, 4), tensor(labels));
        int[] groups = [.. Enumerable.Range(0, Visits + Others).Select(static row => Math.Min(row, Others))];

        (float[] with, RoundPrivacy spent) = await TrainAsync(Others + Visits);
        (float[] without, _) = await TrainAsync(Others);

        // At zero weights both classes have a probability of 1/2.
        double[] mean = [.. Enumerable.Range(0, 8).Select(at => Enumerable.Range(Others, Visits).Average(row => Derive(row, at)))];
        double norm = Math.Sqrt(mean.Sum(static one => one * one));
        double[] moved = [.. with.Zip(without, static (one, other) => (other - one) * Others / Rate)];
        Assert.Equal(mean.Select(one => one * Clip / norm), moved, static (one, other) => Math.Abs(one - other) < 1e-4);
        double exact = ExactGaussian.Epsilon(Math.Sqrt(moved.Sum(static one => one * one)) / (Noise * Clip));
        Assert.InRange(spent.Epsilon, exact, 1.15 * exact);
        Assert.Equal("group", spent.Unit);

        double Derive(int row, int weight) => (0.5 - (labels[row] == weight / 4 ? 1 : 0)) * inputs[(4 * row) + (weight % 4)];

        async Task<(float[], RoundPrivacy)> TrainAsync(int rows)
        {
            using var simulation = new FederatedSimulation(Linear, Loss, data, [[.. Enumerable.Range(0, rows)]])
            {
                Local = new LocalTraining(1, Others, Rate),
                Privacy = new SamplePrivacy(Noise, 1e-5, new Random(1).NextBytes) { Clip = Clip },
                SamplesPerClient = Others,
                Groups = groups,
            };
            FederatedRound round = await simulation.RunRoundAsync();
            return (ParametersOf(simulation.Model), round.Privacy!);
        }
    }

    [Fact]
    public async Task Groups_are_sampled_whole_and_at_the_accounted_rate()
    {
        using var simulation = new FederatedSimulation(Linear, Loss, Data, [[.. Enumerable.Range(0, 64)]])
        {
            Local = new LocalTraining(1, 1, 0.001),
            Privacy = new SamplePrivacy(1, 1e-5, new Random(1).NextBytes),
            SamplesPerClient = 4,
            Groups = [.. Enumerable.Range(0, 64).Select(static row => row % 4)],
        };
        List<double> drawn = [];
        for (int round = 0; round < 100; round++) drawn.Add((await simulation.RunRoundAsync()).Samples / 16.0);

        // Four steps that draw each of four groups with a probability of 1/4 have a mean of 4 and a variance of 3.
        Assert.All(drawn, static groups => Assert.Equal(Math.Round(groups), groups));
        Assert.InRange(drawn.Average(), 3.4, 4.6);
        Assert.InRange(drawn.Average(static groups => Math.Pow(groups - 4, 2)), 1.8, 4.5);
    }

    [Fact]
    public void A_ledger_that_was_spent_in_rows_does_not_pass_as_spent_in_groups()
    {
        var byRow = new RoundPrivacy(PrivacyScope.Samples, 0.1, 2, 10, 1, 1e-5, 0);
        string path = Path.GetTempFileName();
        try
        {
            using (var ledger = new RoundLedger(path))
            {
                foreach (RoundPrivacy spent in RoundPrivacy.Recompute([byRow, byRow with { IsByGroup = true }]))
                {
                    ledger.Add(new LedgerEntry(ledger.Rounds + 1, ["0"], 1, [], true, false, spent, ""));
                }
            }

            Assert.Contains("round 2 claims", Assert.Throws<InvalidDataException>(() => RoundLedger.Verify(path, out _)).Message);
        }
        finally
        {
            File.Delete(path);
        }
    }

    [Theory]
    [InlineData(PrivacyScope.Updates, false)]
    [InlineData(PrivacyScope.Updates, true)]
    [InlineData(PrivacyScope.Samples, false)]
    [InlineData(PrivacyScope.Samples, true)]
    [Trait("Tier", "Full")]
    public async Task Noise_beyond_the_range_of_a_sum_is_not_taken_for_divergence(PrivacyScope scope, bool isSecure)
    {
        using FederatedSimulation simulation = Simulate(Linear, Data, Create(scope, noise: 1e9), isSecure);

        Assert.True((await simulation.RunRoundAsync()).IsApplied);
        // Each of the three clients clamps its noise to the sum's limit, with either sign, and the model starts at zero.
        Assert.All(
            ParametersOf(simulation.Model).Select(static value => Math.Round(Math.Abs(value) * 3 / FixedPointSum.Limit, 3)),
            static thirds => Assert.Contains(thirds, (double[])[1, 3]));
    }

    [Theory]
    [InlineData(PrivacyScope.Clients)]
    [InlineData(PrivacyScope.Updates)]
    [InlineData(PrivacyScope.Samples)]
    public async Task A_record_that_makes_gradients_NaN_does_not_reveal_itself_by_an_error(PrivacyScope scope)
    {
        using var data = new InMemoryDataset(full([3, 4], float.NaN), zeros(3, int64));
        using FederatedSimulation simulation = Simulate(Linear, data, Create(scope, noise: 1));

        Assert.True((await simulation.RunRoundAsync()).IsApplied);
        Assert.All(ParametersOf(simulation.Model), static value => Assert.True(float.IsFinite(value)));
    }

    [Theory]
    [InlineData(null, false)]
    [InlineData(null, true)]
    [InlineData(PrivacyScope.Clients, false)]
    [InlineData(PrivacyScope.Updates, false)]
    [InlineData(PrivacyScope.Samples, false)]
    public async Task Batch_norm_trains_under_noise_only_when_frozen(PrivacyScope? scope, bool isSecure)
    {
        using FederatedSimulation live = Simulate(static () => Normalized(isFrozen: false), Data, Create(scope, 1), isSecure);
        Exception? refusal = await Record.ExceptionAsync(() => live.RunRoundAsync());
        Assert.Equal(scope is null ? null : typeof(NotSupportedException), refusal?.GetType());
        Assert.Equal(0, live.Privacy?.Epsilon ?? 0);

        var models = new List<nn.Module>();
        using FederatedSimulation frozen = Simulate(Frozen, Data, Create(scope, 1), isSecure);
        string before = ParameterChecksum.Of(frozen.Model);
        await frozen.RunRoundAsync();
        // Evaluation puts the workers' models into evaluation mode.
        await frozen.EvaluateAsync(Data);
        await frozen.RunRoundAsync();
        Assert.NotEqual(before, ParameterChecksum.Of(frozen.Model));
        Assert.All(models, static model => Assert.Equal([0, 0, 0, 0], MeanOf(model)));

        nn.Module<Tensor, Tensor> Frozen()
        {
            Sequential model = Normalized(isFrozen: true);
            models.Add(model);
            return model;
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Only_live_running_statistics_follow_the_parameters()
    {
        using var live = new GlobalModel(Normalized(isFrozen: false), Loss);
        using var frozen = new GlobalModel(Normalized(isFrozen: true), Loss);
        Assert.Equal((16 + 8, 16), (live.Read().Length, frozen.Read().Length));
        using var withoutStatistics = new GlobalModel(nn.Sequential(nn.BatchNorm1d(4, track_running_stats: false)), Loss);
        Assert.Equal(8, withoutStatistics.Read().Length);
    }

    [Fact]
    public async Task A_custom_buffer_that_records_data_under_DP_SGD_is_refused_and_restored()
    {
        var models = new List<Recorder>();
        using FederatedSimulation simulation = Simulate(Remember, Data, Create(PrivacyScope.Samples, 1));

        await Assert.ThrowsAsync<NotSupportedException>(() => simulation.RunRoundAsync());
        Assert.All(models, static model => Assert.Equal(0, model.get_buffer("last")!.abs().sum().item<float>()));

        nn.Module<Tensor, Tensor> Remember()
        {
            models.Add(new Recorder());
            return models[^1];
        }
    }

    private static DifferentialPrivacy? Create(PrivacyScope? scope, double noise) => scope switch
    {
        null => null,
        PrivacyScope.Samples => new SamplePrivacy(noise, 1e-5, new Random(1).NextBytes),
        _ => new ClientPrivacy(noise, 1e-5, new Random(1).NextBytes) { IsLocal = scope == PrivacyScope.Updates },
    };

    private static FederatedSimulation Simulate(
        Func<nn.Module<Tensor, Tensor>> model, InMemoryDataset data, DifferentialPrivacy? privacy, bool isSecure = false) =>
        new(model, Loss, data, [[0, 1], [1, 2], [2, 0]])
        {
            Local = new LocalTraining(1, 2, 0.01),
            Privacy = privacy,
            SecureAggregation = isSecure,
            Workers = 1,
        };

    private static Linear Linear()
    {
        Linear layer = nn.Linear(4, 2, hasBias: false);
        nn.init.zeros_(layer.weight);
        return layer;
    }

    private static Sequential Normalized(bool isFrozen)
    {
        BatchNorm1d norm = nn.BatchNorm1d(4);
        Sequential model = nn.Sequential(norm, Linear());
        if (isFrozen) norm.eval();
        return model;
    }

    private static float[] MeanOf(nn.Module model) => model.get_buffer("0.running_mean")!.data<float>().ToArray();

    private static float[] ParametersOf(nn.Module model) => [.. model.parameters().SelectMany(static one => one.data<float>().ToArray())];

    private static Tensor Loss(Tensor output, Tensor labels) => nn.functional.cross_entropy(output, labels);

    private sealed class Recorder : nn.Module<Tensor, Tensor>
    {
        private readonly Linear layer = Linear();
        private readonly Tensor last = zeros(4);

        public Recorder() : base(nameof(Recorder)) => RegisterComponents();

        public override Tensor forward(Tensor input)
        {
            last.copy_(input[0]);
            return layer.call(input);
        }
    }
}
