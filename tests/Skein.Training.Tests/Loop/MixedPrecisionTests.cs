using Skein.Collectives;
using Skein.Training.Compression;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>
/// The expected losses and scales are those of PyTorch 2.10's autocast and GradScaler, with the same model and data. The tolerances allow
/// for processors that round half-precision products differently.
/// </summary>
[Trait("Kind", "Numeric")]
[Trait("Kind", "Native")]
public sealed class MixedPrecisionTests : IDisposable
{
    private static readonly MixedPrecision Overflowing = MixedPrecision.Float16 with { InitialScale = 1 << 21, GrowthInterval = 3 };

    private readonly string directory = Directory.CreateTempSubdirectory("skein-mixed-").FullName;
    private readonly InMemoryDataset data = new(Wave(0.7, 16, 6) * 2, Wave(1.9, 16, 4) * 3);

    public static TheoryData<string> Lockstep => [.. Strategies.Exact, "zero-bubble", "recomputed", "tensor"];

    public void Dispose()
    {
        data.Dispose();
        Directory.Delete(directory, recursive: true);
    }

    [Fact]
    public void Scopes_nest_and_restore_the_thread()
    {
        using var scope = NewDisposeScope();
        using (new Autocast(ScalarType.BFloat16))
        {
            using (new Autocast(ScalarType.Float16)) Assert.Equal(ScalarType.Float16, Product());
            Assert.Equal(ScalarType.BFloat16, Product());
        }

        Assert.Equal(ScalarType.Float32, Product());
        Assert.Throws<ArgumentOutOfRangeException>(static () => new Autocast(ScalarType.Float32));

        static ScalarType Product() => ones(2, 2).mm(ones(2, 2)).dtype;
    }

    [Fact]
    public void Scope_that_ends_on_another_thread_is_named()
    {
        using var autocast = new Autocast(ScalarType.BFloat16);
        Exception? error = null;
        var other = new Thread(() => error = Record.Exception(autocast.Dispose));

        other.Start();

        Assert.True(other.Join(TimeSpan.FromMinutes(1)));
        Assert.Contains("await", Assert.IsType<InvalidOperationException>(error).Message);
    }

    [Fact]
    public async Task BFloat16_equals_PyTorch()
    {
        Outcome outcome = await TrainAsync(null, new Run("single", MixedPrecision.BFloat16));
        Models.AssertClose(
            [4.52151f, 4.46293f, 4.41469f, 4.40327f, 4.39998f, 4.39415f, 4.39204f, 4.39003f, 4.38555f, 4.38477f, 4.38009f, 4.3782f],
            outcome.Losses, 0, 1.5e-3);
        Assert.Equal([ScalarType.BFloat16], outcome.OutputTypes);
    }

    [Fact]
    public async Task Float16_skips_and_rescales_like_PyTorch()
    {
        Outcome outcome = await TrainAsync(null, new Run("single", Overflowing));
        Models.AssertClose(
            [4.52124f, 4.52124f, 4.52124f, 4.52124f, 4.46421f, 4.41445f, 4.40115f, 4.40115f, 4.39894f, 4.39654f, 4.39249f, 4.39249f],
            outcome.Losses, 0, 3e-4);
        Assert.Equal([20.0, 19, 18, 18, 18, 19, 18, 18, 18, 19, 18, 18], outcome.Scales.Select(Math.Log2));
        Assert.Equal(5, outcome.Skipped);
    }

    [Fact]
    public async Task The_scale_of_a_weighted_sum_is_that_of_its_mean_and_resumes()
    {
        var run = new Run("single", MixedPrecision.Float16 with { InitialScale = 1 << 17, GrowthInterval = 2 });
        Outcome ofMean = await TrainAsync(null, run);
        Outcome ofSum = await TrainAsync(null, run with { SampleWeight = 512 });
        await TrainAsync(null, run with { SampleWeight = 512, SavesAfter = 4 });
        Outcome resumed = await TrainAsync(null, run with { SampleWeight = 512, SavesAfter = 12 });

        Assert.InRange(ofMean.Skipped, 1, 5);
        Assert.Equal(ofMean.Scales, ofSum.Scales);
        Models.AssertClose(ofMean.Weights, ofSum.Weights, 0, 1e-4);
        Assert.Equal(ofSum.Scales[4..], resumed.Scales);
        Assert.Equal(ofSum.Weights, resumed.Weights);
    }

    [Theory]
    [MemberData(nameof(Lockstep))]
    [Trait("Tier", "Full")]
    public async Task An_overflow_on_one_rank_skips_the_step_on_all(string kind)
    {
        var run = new Run(kind, MixedPrecision.Float16 with { InitialScale = 1024 }) { OverflowsAt = 2 };
        Outcome expected = await TrainAsync(null, run with { Kind = "single" });
        Outcome[] ranks = await RankThreads.Run(2, group => TrainAsync(group, run));
        Assert.Equal(ranks[0].Weights, ranks[1].Weights);
        Models.AssertClose(expected.Weights, ranks[0].Weights, 0, 2e-3);
        Assert.All(ranks, static rank =>
        {
            Assert.Equal([1024, 1024, .. Enumerable.Repeat(512.0, 10)], rank.Scales);
            Assert.Equal(rank.Losses[2], rank.Losses[3]);
        });
    }

    [Theory]
    [InlineData("zero3")]
    [InlineData("zero-bubble")]
    [InlineData("local")]
    [InlineData("compressed")]
    [Trait("Tier", "Full")]
    public async Task BFloat16_needs_no_common_gradient(string kind)
    {
        Outcome[] ranks = await RankThreads.Run(2, group => TrainAsync(group, new Run(kind, MixedPrecision.BFloat16)));
        Assert.Equal(ranks[0].Weights, ranks[1].Weights);
        Assert.True(ranks[0].Losses[^1] < 4.45);
    }

    [Theory]
    [InlineData("local")]
    [InlineData("compressed")]
    public async Task Float16_is_refused_without_a_common_gradient(string kind) =>
        await RankThreads.Run(2, group => Assert.ThrowsAsync<NotSupportedException>(() => TrainAsync(group, new Run(kind, Overflowing))));

    [Fact]
    public async Task A_resumed_run_continues_the_loss_scale()
    {
        var run = new Run("single", Overflowing);
        Outcome expected = await TrainAsync(null, run);
        await TrainAsync(null, run with { SavesAfter = 4 });
        Outcome resumed = await TrainAsync(null, run with { SavesAfter = 12 });
        Assert.Equal(expected.Scales[4..], resumed.Scales);
        Assert.Equal(expected.Weights, resumed.Weights);
        Assert.Equal(expected.Skipped, resumed.Skipped);
    }

    [Fact]
    public async Task Gradients_that_overflow_at_every_scale_end_the_fit()
    {
        using var model = nn.Linear(6, 4);
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), static (output, _) => Steep(output))
        {
            MixedPrecision = MixedPrecision.Float16,
        };
        await Assert.ThrowsAsync<Core.DivergenceException>(() => trainer.FitAsync(data, epochs: 100));
        Assert.Equal(32, trainer.OverflowSteps);
    }

    private static Tensor Wave(double frequency, params long[] shape) =>
        (arange(shape.Aggregate(1L, static (a, b) => a * b), float64) * frequency).sin().reshape(shape).to(float32);

    // 0, with a gradient that float16 cannot hold.
    private static Tensor Steep(Tensor output) => (output - output.detach()).sum() * 1e20;

    private static Strategy Create(string kind, ProcessGroup? group, nn.Module model) => kind switch
    {
        "single" => new SingleProcess(),
        "zero-bubble" => new PipelineParallel(group!, new PipelineOptions { Schedule = PipelineSchedule.ZeroBubble }),
        "tensor" => new TensorParallel(group!, TensorParallelPlan.Mlp(model)),
        "compressed" => new DataParallel(
            group!, new DataParallelOptions { Compression = new() { Rules = CompressionRules.Parse("int8") } }),
        _ => Strategies.Create(kind == "recomputed" ? "zero3" : kind, group!),
    };

    private async Task<Outcome> TrainAsync(ProcessGroup? group, Run run)
    {
        using var model = nn.Sequential(nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 8), nn.Tanh(), nn.Linear(8, 4));
        using (no_grad())
        {
            foreach ((int index, Tensor parameter) in model.parameters().Index()) parameter.copy_(Wave(index + 1.3, parameter.shape) / 2);
        }

        HashSet<ScalarType> types = [];
        model.register_forward_hook((_, _, output) =>
        {
            types.Add(output.dtype);
            return output;
        });
        if (run.Kind == "recomputed") ActivationCheckpointing.Apply(model);
        using Strategy strategy = Create(run.Kind, group, model);
        List<double> scales = [];
        Objective objective = run.SampleWeight is null ? new(Loss) : new(SumLoss);
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.2, 0.5), objective)
        {
            Strategy = strategy,
            BatchSize = 16,
            Shuffle = false,
            GradientAccumulation = group is null ? 1 : 2,
            MaxGradientNorm = 0.5,
            MixedPrecision = run.Precision,
            MaxSteps = run.SavesAfter,
            Checkpoints = run.SavesAfter is null ? null : new(directory) { EverySteps = 4, Resume = true },
            StepCompleted = step => scales.Add(step.Metrics.GetValueOrDefault("loss_scale")),
        };
        TrainingReport report = await trainer.FitAsync(data, epochs: 12);
        float[] weights = [.. strategy.FullParameters(model).SelectMany(static one => one.Value.data<float>().ToArray())];
        return new Outcome(report.LossHistory, weights, scales, trainer.OverflowSteps, types);

        Tensor Loss(Tensor output, Tensor labels)
        {
            Tensor loss = nn.functional.mse_loss(output, labels);
            return scales.Count == run.OverflowsAt && group?.Rank != 0 ? loss + Steep(output) : loss;
        }

        LossSum SumLoss(Tensor output, Tensor labels)
        {
            double weight = run.SampleWeight!.Value * labels.shape[0];
            return new(Loss(output, labels) * weight, weight);
        }
    }

    private sealed record Run(string Kind, MixedPrecision Precision)
    {
        /// <summary>The zero-based step in which the last rank's gradient overflows.</summary>
        public int? OverflowsAt { get; init; }

        public int? SavesAfter { get; init; }

        /// <summary>The weight of each sample in a <see cref="LossSum"/>; null for a mean loss.</summary>
        public double? SampleWeight { get; init; }
    }

    private sealed record Outcome(
        IReadOnlyList<float> Losses, float[] Weights, List<double> Scales, long Skipped, HashSet<ScalarType> OutputTypes);
}
