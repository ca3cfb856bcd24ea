using Skein.Collectives;
using Skein.Training.Compression;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A <see cref="DistributedLoop"/> in float16 follows the rule of PyTorch's <c>GradScaler</c>.</summary>
public sealed class LoopLossScaleTests : IDisposable
{
    private const int Steps = 12, GrowthInterval = 3;
    private const double InitialScale = 65536, MaxNorm = 3;

    private static readonly MixedPrecision Float16 = MixedPrecision.Float16 with { GrowthInterval = GrowthInterval };

    private readonly LoopKit kit = new();

    public void Dispose() => kit.Dispose();

    [Theory]
    [InlineData(1, 0, "step")]
    [InlineData(1, 0, "clips itself")]
    [InlineData(2, 0, "accumulates")]
    [InlineData(2, 0, "skips")]
    [InlineData(2, 0, "step", true)]
    [InlineData(2, 0, "two optimizers")]
    [InlineData(2, 0, "two steps")]
    [InlineData(2, 2, "skips")]
    [InlineData(2, 2, "two steps")]
    [InlineData(2, 3, "accumulates")]
    [InlineData(2, 3, "two optimizers")]
    public async Task Training_equals_a_plain_loop_with_a_loss_scale(int ranks, int zero, string style, bool isOnNetwork = false)
    {
        float[] expected = TrainAlone(ranks, style);

        kit.Zero = zero;
        kit.IsOnNetwork = isOnNetwork;

        AssertClose(expected, await TrainAsync(ranks, style, Float16));
        Assert.Empty(kit.Warnings);
    }

    [Theory]
    [InlineData(0, false)]
    [InlineData(3, false)]
    [InlineData(0, true)]
    public async Task The_scale_survives_a_resume_and_the_loss_of_a_rank(int zero, bool isElastic)
    {
        kit.Zero = zero;
        float[] expected = await TrainAsync(2, "step", Float16);

        if (isElastic)
        {
            kit.Elastic = new ElasticSize(2, 2);
            kit.Restarts = true;
        }
        else
        {
            kit.Checkpoints = kit.SaveEvery(7);
            await TrainAsync(2, "step", Float16, steps: 7);
            kit.Checkpoints = kit.SaveEvery(7, resumes: true);
        }

        Assert.Equal(expected, await TrainAsync(2, "step", Float16, dies: isElastic));
    }

    [Fact]
    public async Task A_checkpoint_without_a_scale_opens_in_float16_and_the_reverse()
    {
        kit.Checkpoints = kit.SaveEvery(1);
        float[] first = await TrainAsync(1, "step", null, steps: 1);
        kit.Checkpoints = kit.SaveEvery(1, resumes: true);

        // The second step overflows at the initial scale.
        Assert.Equal(first[..^1], (await TrainAsync(1, "step", Float16, steps: 2))[..^1]);
        Assert.NotEqual(first[..^1], (await TrainAsync(1, "step", null, steps: 3))[..^1]);
    }

    [Fact]
    public void Compressed_gradients_are_refused()
    {
        using Sequential model = CreateModel();
        var compressed = new DataParallelOptions { Compression = new() { Rules = CompressionRules.Parse("fp16") } };
        var options = new DistributedLoopOptions { MixedPrecision = Float16, Strategy = group => new DataParallel(group, compressed) };
        using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.1), null, options);

        Assert.Contains("gradients are compressed", Assert.Throws<NotSupportedException>(() => loop.Steps(1).Count()).Message);
    }

    private static optim.Optimizer[] CreateOptimizers(Sequential model, string style)
    {
        Parameter[] all = [.. model.parameters()];
        Parameter[][] parts = style.StartsWith("two", StringComparison.Ordinal) ? [all[..2], all[2..]] : [all];
        return [.. parts.Select(static part => optim.SGD(part, 0.05, momentum: 0.5))];
    }

    private static (Tensor X, Tensor Y) ReadBatch(int step) => (Features[step..(step + 8)], Labels[step..(step + 8)]);

    private static bool IsSkipped(string style, int rank, int step) => style == "skips" && rank == 1 && step % 3 == 0;

    /// <summary>Returns the final weights, and the last step's loss.</summary>
    private static float[] TrainAlone(int ranks, string style)
    {
        using Sequential model = CreateModel();
        optim.Optimizer[] optimizers = CreateOptimizers(model, style);
        double scale = InitialScale;
        int goodSteps = 0, overflows = 0;
        float meanLoss = 0;
        for (int step = 0; step < Steps; step++)
        {
            model.zero_grad();
            meanLoss = 0;
            (Tensor x, Tensor y) = ReadBatch(step);
            int active = IsSkipped(style, rank: 1, step) ? 1 : ranks;
            int passes = style == "accumulates" ? 2 : 1;
            for (int pass = 0; pass < active * passes; pass++)
            {
                Tensor loss;
                using (new Autocast(float16)) loss = nn.functional.mse_loss(model.call(Part(x)), Part(y));
                // The ranks' gradients are averaged, so a rank's loss also stands for those of the absent ranks.
                (loss * (scale * ranks / active)).backward();
                if (pass % passes == passes - 1) meanLoss += loss.item<float>() / active;

                Tensor Part(Tensor batch) => batch.chunk(ranks * passes)[pass];
            }

            foreach (Parameter parameter in model.parameters()) parameter.grad!.div_(scale * ranks);
            bool[] isFinite = Array.ConvertAll(optimizers, StepIfFinite);
            foreach (bool isGood in style == "two steps" ? isFinite : [!isFinite.Contains(false)])
            {
                overflows += isGood ? 0 : 1;
                goodSteps = isGood ? goodSteps + 1 : 0;
                if (!isGood) scale /= 2;
                if (goodSteps == GrowthInterval) (scale, goodSteps) = (scale * 2, 0);
            }
        }

        Assert.InRange(overflows, 3, Steps - 3);
        return [.. ValuesOf(model), meanLoss];

        bool StepIfFinite(optim.Optimizer optimizer)
        {
            // Clipping would hide a gradient that has missed a change of the scale between two steps.
            double maxNorm = style == "two steps" ? float.MaxValue : MaxNorm;
            if (!double.IsFinite(nn.utils.clip_grad_norm_(optimizer.parameters(), maxNorm))) return false;
            optimizer.step();
            return true;
        }
    }

    private async Task<float[]> TrainAsync(int ranks, string style, MixedPrecision? precision, int steps = Steps, bool dies = false)
    {
        // Several ranks refuse a program that contains this call.
        Action<nn.Module>? clip = style == "clips itself" ? static model => nn.utils.clip_grad_norm_(model.parameters(), MaxNorm) : null;
        float[][] results = await kit.RunAsync(ranks, options =>
        {
            using Sequential model = CreateModel();
            optim.Optimizer[] optimizers = CreateOptimizers(model, style);
            using var loop = new DistributedLoop(model, optimizers[0], null, options with { MixedPrecision = precision });
            if (optimizers is [_, var second]) loop.Add(model, second);
            float lastLoss = 0;
            foreach (int step in loop.Steps(steps))
            {
                using var scope = NewDisposeScope();
                (Tensor x, Tensor y) = loop.Batch(() => ReadBatch(step));
                if (dies && step == 7 && options.Group is { Rank: 1, Restarts: 0 }) throw new ThreadJob.Death();
                if (!IsSkipped(style, loop.Rank, step)) lastLoss = Step(x, y);
            }

            float[] values = kit.SaveValues(loop, CreateModel());
            return loop.IsMain ? [.. values, lastLoss] : values;

            float Step(Tensor x, Tensor y)
            {
                if (style == "accumulates")
                {
                    loop.Backward(Loss(model, [x[..2], y[..2]]));
                    return loop.Step(Loss(model, [x[2..], y[2..]]), MaxNorm);
                }

                Tensor loss = Loss(model, [x, y]);
                if (style is not ("clips itself" or "two steps")) return loop.Step(loss, MaxNorm);
                loop.Backward(loss);
                clip?.Invoke(model);
                foreach (optim.Optimizer optimizer in optimizers) loop.Step(optimizer: optimizer);
                return (float)loop.Mean(loss.item<float>());
            }
        });
        return [.. results.SelectMany(static values => values)];
    }
}
