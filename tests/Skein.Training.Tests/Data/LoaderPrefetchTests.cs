using System.Collections.Concurrent;
using Skein.Training.Data;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A TorchSharp loader was written to make one batch at a time, so a trainer prefetches it only on request.</summary>
public sealed class LoaderPrefetchTests
{
    [Theory]
    [InlineData(1)]
    [InlineData(2)]
    public async Task A_collate_function_may_reuse_its_buffer(int accumulation)
    {
        using Tensor buffer = zeros_like(Features);

        (float[] expected, double expectedLoss) = await FitAsync(static features => features);
        (float[] actual, double actualLoss) = await FitAsync(features => buffer.narrow(0, 0, features.size(0)).copy_(features));

        Assert.Equal(expected, actual);
        Assert.Equal(expectedLoss, actualLoss);

        async Task<(float[], double)> FitAsync(Func<Tensor, Tensor> store)
        {
            using Sequential model = CreateModel();
            Dataset<IList<Tensor>> data = Dataset.Of(CreateCollatingLoader(store));
            var trainer = new Trainer<IList<Tensor>>(model, static all => optim.SGD(all, 0.05), batch => Loss(model, batch))
            {
                GradientAccumulation = accumulation,
            };
            await trainer.FitAsync(data, epochs: 2, cancellationToken: TestContext.Current.CancellationToken);
            EvaluationReport report = await trainer.EvaluateAsync(data, cancellationToken: TestContext.Current.CancellationToken);
            return (ValuesOf(model), report.Loss);
        }
    }

    [Theory]
    [InlineData(null)]
    [InlineData(0)]
    [InlineData(1)]
    public async Task Only_StepsAhead_loads_on_other_threads_and_no_batch_is_loaded_under_autocast(int? stepsAhead)
    {
        using Sequential model = CreateModel();
        ConcurrentBag<(int Thread, ScalarType OfProduct)> loads = [];
        int trainingThread = 0;
        Dataset<IList<Tensor>> data = Dataset.Of(CreateCollatingLoader(features =>
        {
            loads.Add((Environment.CurrentManagedThreadId, features.mm(features.t()).dtype));
            return features;
        }));
        Trainer<IList<Tensor>> trainer = stepsAhead is { } steps
            ? new(model, static all => optim.SGD(all, 0.05), ComputeLoss) { MixedPrecision = MixedPrecision.BFloat16, StepsAhead = steps }
            : new(model, static all => optim.SGD(all, 0.05), ComputeLoss) { MixedPrecision = MixedPrecision.BFloat16 };

        await trainer.FitAsync(data, epochs: 1, cancellationToken: TestContext.Current.CancellationToken);

        Assert.Equal(stepsAhead > 0, loads.Any(load => load.Thread != trainingThread));
        Assert.All(loads, static load => Assert.Equal(float32, load.OfProduct));

        Tensor ComputeLoss(IList<Tensor> batch)
        {
            trainingThread = Environment.CurrentManagedThreadId;
            return Loss(model, batch);
        }
    }

    private static DataLoader<IList<Tensor>, IList<Tensor>> CreateCollatingLoader(Func<Tensor, Tensor> store) => new(
        utils.data.TensorDataset(Features, Labels), BatchSize,
        (samples, _) => [store(stack(samples.Select(static sample => sample[0]))), stack(samples.Select(static sample => sample[1]))]);
}
