using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Losses and transforms that draw from LibTorch's generator.</summary>
public sealed class RandomNumberTests
{
    [Fact]
    public async Task A_transform_that_draws_from_the_global_generator_is_read_in_turn_with_the_steps()
    {
        var drawn = new List<float>();
        using InMemoryDataset rows = Models.Data(count: 24);
        using Linear model = nn.Linear(20, 1);
        using var optimizer = optim.SGD(model.parameters(), 0.01);
        Dataset<(Tensor Features, float Flip)> data = rows.Select(static batch => (batch.Features, rand(1).ToSingle()));
        var trainer = new Trainer<(Tensor Features, float Flip)>(model, optimizer, batch =>
        {
            drawn.AddRange(batch.Flip, rand(1).ToSingle());
            return model.call(batch.Features).mean();
        })
        {
            BatchSize = 4,
        };
        manual_seed(3);
        await trainer.FitAsync(data, epochs: 2);
        manual_seed(3);
        Assert.Equal(drawn.Select(static _ => rand(1).ToSingle()).ToArray(), drawn);
    }

    [Fact]
    public async Task Noise_per_rank_differs_by_rank_step_and_seed_and_not_by_what_came_before()
    {
        float[] first = await DrawAsync(rank: 0, seed: 0);
        float[] all = [.. first, .. await DrawAsync(rank: 1, seed: 0), .. await DrawAsync(rank: 0, seed: 1)];
        Assert.Equal(12, all.Distinct().Count());
        Assert.Equal(first[2..], (await DrawAsync(rank: 0, seed: 0, skipped: 2))[..2]);

        static async Task<float[]> DrawAsync(int rank, long seed, int skipped = 0)
        {
            var drawn = new List<float>();
            using InMemoryDataset data = Models.Data(count: 16);
            using Linear model = Models.Seeded(1, static () => nn.Linear(20, 1));
            using var optimizer = optim.SGD(model.parameters(), 0.01);
            using var strategy = new LoneRank(rank);
            var trainer = new Trainer(model, optimizer, (output, _) =>
            {
                drawn.Add(randn(1).ToSingle());
                return output.mean();
            })
            {
                Strategy = strategy,
                BatchSize = 4,
                Seed = seed,
                RandomPerRank = true,
                Position = TrainingPosition.After(skipped, 16, 4),
            };
            await trainer.FitAsync(data);
            return [.. drawn];
        }
    }

    [Fact]
    public async Task Inference_has_noise_per_rank_and_call_and_no_call_changes_the_programs_generator()
    {
        float[] all = [.. await DrawAsync(rank: 0), .. await DrawAsync(rank: 1)];
        Assert.Equal(8, all.Distinct().Count());

        static async Task<float[]> DrawAsync(int rank)
        {
            var drawn = new List<float>();
            using InMemoryDataset data = Models.Data(count: 2);
            using Linear model = Models.Seeded(1, static () => nn.Linear(20, 1));
            using var optimizer = optim.SGD(model.parameters(), 0.01);
            using var strategy = new LoneRank(rank) { Copies = 2 };
            var trainer = new Trainer<(Tensor Features, Tensor)>(model, optimizer, batch => Sample(batch.Features).mean())
            {
                Strategy = strategy,
                RandomPerRank = true,
            };
            using Tensor before = random.get_rng_state();
            (await trainer.PredictAsync(data, batch => Sample(batch.Features))).Dispose();
            (await trainer.PredictAsync(data, batch => Sample(batch.Features))).Dispose();
            await trainer.EvaluateAsync(data);
            await trainer.FitAsync(data);
            using Tensor after = random.get_rng_state();
            Assert.Equal(before.bytes.ToArray(), after.bytes.ToArray());
            return [.. drawn];

            Tensor Sample(Tensor features)
            {
                drawn.Add(randn(1).ToSingle());
                return model.call(features);
            }
        }
    }

    /// <summary>One of two ranks, without the other: ranks that are threads would share the generator.</summary>
    private sealed class LoneRank(int rank) : Strategy
    {
        public override int Rank => rank;

        public override int WorldSize => 2;

        /// <summary>The number of times that a sum counts this rank's values.</summary>
        public int Copies { get; init; } = 1;

        protected internal override void Sum(Span<double> values)
        {
            foreach (ref double value in values) value *= Copies;
        }

        protected override double[][] GatherValues(ReadOnlySpan<double> values) => [values.ToArray(), values.ToArray()];

        protected override StepOutcome Step(TrainingStep step) => step.Update(step.Backward(1));
    }
}
