using Skein.Training;
using Skein.Training.Data;
using Skein.Training.LibTorch;
using Skein.Workloads;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Cli.Tests.Faults;

/// <summary>A small regression that counts how often each sample is trained, and calls a test before each worker's steps.</summary>
internal sealed class CountedProblem
{
    public const int Epochs = 3, BatchSize = 12, StepsPerEpoch = 16, Steps = Epochs * StepsPerEpoch;

    private const int Rows = BatchSize * StepsPerEpoch, Inputs = 8, Width = 64;

    private readonly int[] passes = new int[Rows];

    private CountedProblem()
    {
        NativeLibTorch.Load();
        var plan = new TensorParallelPlan(new("0", TensorParallelKind.Column), new("2", TensorParallelKind.Row));
        Workload.Register(new()
        {
            Name = Name,
            Description = "A regression that counts its samples",
            Models = [new("mlp", static _ => CreateModel(), TensorPlan: _ => plan)],
            PrepareAsync = static _ => Task.FromResult(new TrainingData(CreateData(), CreateData()) { Validation = new(CreateData()) }),
            Objective = new Objective(ComputeLoss),
            Defaults = new Hyperparameters(Epochs, BatchSize, "adam", 0.01),
            // Every worker asks for the rate, even a pipeline stage that sees neither samples nor a loss.
            LearningRateSchedule = (step, steps) =>
            {
                BeforeStep?.Invoke(step);
                return 1 - ((double)step / steps);
            },
        });
    }

    /// <summary>The only instance, since a workload stays registered.</summary>
    public static CountedProblem Shared { get; } = new();

    public string Name { get; } = "counted-samples";

    /// <summary>Called on each worker's training thread, with the number of completed steps.</summary>
    public Action<long>? BeforeStep { get; set; }

    /// <summary>Multiplies every loss.</summary>
    public float LossFactor { get; set; } = 1;

    /// <summary>Called on a worker's training thread for a factor of its gradient, which leaves its loss as it is.</summary>
    public Func<float>? GradientFactor { get; set; }

    /// <summary>Returns each sample's training passes since the last call.</summary>
    public int[] TakePasses()
    {
        int[] taken = [.. passes];
        Array.Clear(passes);
        return taken;
    }

    private static Sequential CreateModel() => nn.Sequential(nn.Linear(Inputs, Width), nn.Tanh(), nn.Linear(Width, 1));

    // The targets have a variance of about 1.
    private static InMemoryDataset CreateData()
    {
        var random = new Random(1);
        float[] features = [.. Enumerable.Range(0, Rows * Inputs).Select(_ => (2 * random.NextSingle()) - 1)];
        float[] labels = [.. features.Chunk(Inputs).SelectMany(static (row, sample) => new[] { row[0] + row[1] - row[2], sample })];
        return new(tensor(features, [Rows, Inputs]), tensor(labels, [Rows, 2]));
    }

    private Tensor ComputeLoss(Tensor output, Tensor labels)
    {
        if (output.requires_grad)
        {
            foreach (float sample in labels.select(1, 1).data<float>()) Interlocked.Increment(ref passes[(int)sample]);
        }

        Tensor loss = LossFactor * nn.functional.mse_loss(output.squeeze(1), labels.select(1, 0));
        return GradientFactor is null ? loss : loss.detach() + ((loss - loss.detach()) * GradientFactor());
    }
}
