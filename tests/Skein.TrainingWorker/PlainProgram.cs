using System.Security.Cryptography;
using Skein.Collectives;
using Skein.Training;
using Skein.Training.Data;
using Skein.Training.Elastic;
using static TorchSharp.torch;

namespace Skein.TrainingWorker;

/// <summary>A program that knows nothing of checkpoints or signals, and catches no exception.</summary>
internal static class PlainProgram
{
    /// <summary>Trains with two trainers and three fits, or with an elastic trainer, and prints a hash of the result.</summary>
    /// <param name="isElastic">Whether to use an <see cref="ElasticTrainer{TBatch}"/>.</param>
    /// <param name="waits">Whether the last fit prints "waiting" and then slows down, for a signal to arrive.</param>
    public static async Task RunAsync(bool isElastic, bool waits)
    {
        random.manual_seed(3);
        using InMemoryDataset data = new(randn(60, 4), randint(0, 3, [60]));
        using var model = nn.Sequential(nn.Linear(4, 16), nn.Dropout(0.2), nn.Linear(16, 3));
        var counter = new Counter();
        if (isElastic)
        {
            await using var elastic = new ElasticTrainer<(Tensor Features, Tensor Labels)>(group => Create(group, counter));
            counter.Waits = waits;
            await elastic.FitAsync(data, epochs: 40);
        }
        else
        {
            await using ProcessGroup group = await ProcessGroup.InitializeAsync();
            await Create(group, new Counter()).FitAsync(data, epochs: 2);
            Trainer second = Create(group, counter);
            await second.FitAsync(data, epochs: 1);
            counter.Waits = waits;
            await second.FitAsync(data, epochs: 40);
        }

        byte[] state = [.. model.parameters().SelectMany(static parameter => parameter.bytes.ToArray())];
        Console.WriteLine($"result {counter.Steps} {Convert.ToHexString(SHA256.HashData(state))}");

        Trainer Create(ProcessGroup group, Counter callback) =>
            new(model, static all => optim.Adam(all, 0.01), static (output, labels) => nn.functional.cross_entropy(output, labels))
            {
                Strategy = new DataParallel(group),
                BatchSize = 12,
                Callbacks = [callback],
            };
    }

    private sealed class Counter : ITrainerCallback
    {
        public bool Waits { get; set; }

        public long Steps { get; private set; }

        public void OnFitStart(FitContext fit) => fit.ExtraState.Register("steps", () => Steps, value => Steps = (long)value);

        public void OnStepEnd(FitContext fit, StepInfo info)
        {
            Steps++;
            if (!Waits || info.Step < 7) return;
            if (info.Step == 7) Console.WriteLine("waiting");
            // The remaining steps then outlast the test's patience.
            Thread.Sleep(400);
        }
    }
}
