using Skein.Collectives;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Zoo;

/// <summary>Runs a model on a batch, and returns the sum of the loss terms. In plain TorchSharp, there is no group.</summary>
internal delegate Tensor ZooLoss(nn.Module model, Tensor features, Tensor labels, ProcessGroup? group);

/// <summary>A model with its data, its loss and whatever else its user does while it trains.</summary>
internal sealed record ZooCase(string Name, Func<nn.Module> CreateModel)
{
    public const long Ignored = -100;

    /// <summary>Whether the rows are padded sentences with a label for each word, instead of vectors with one label.</summary>
    public bool ReadsWords { get; init; }

    /// <summary>A loss that runs the model itself; null for the cross-entropy of the model's output.</summary>
    public ZooLoss? Loss { get; init; }

    /// <summary>Whether a row's loss depends on the other rows of its batch, which rules out micro-batches.</summary>
    public bool CouplesRows { get; init; }

    public bool HasLastBatchesOfEverySize { get; init; }

    /// <summary>Whether SGD has momentum and weight decay.</summary>
    public bool HasMomentum { get; init; } = true;

    /// <summary>Changes the model after every step.</summary>
    public Action<nn.Module>? AfterStep { get; init; }

    /// <summary>A loop that a <see cref="Trainer"/> cannot express; null for the usual one.</summary>
    public Action<ZooLoop>? Loop { get; init; }

    public static Tensor CrossEntropy(Tensor output, Tensor labels) =>
        nn.functional.cross_entropy(output.flatten(0, -2), labels.flatten(), ignore_index: Ignored, reduction: nn.Reduction.Sum);

    public static long CountTerms(Tensor labels) => labels.ne(Ignored).sum().ToInt64();

    public Tensor ComputeLoss(nn.Module model, Tensor features, Tensor labels, ProcessGroup? group) =>
        Loss?.Invoke(model, features, labels, group) ?? CrossEntropy(((nn.Module<Tensor, Tensor>)model).call(features), labels);

    /// <summary>Returns the same rows on every thread, from a generator of their own.</summary>
    public (Tensor Features, Tensor Labels) CreateData(int rows)
    {
        using var generator = new Generator((ulong)rows);
        if (!ReadsWords) return (randn([rows, ZooModels.Width], generator: generator), arange(rows) % ZooModels.Classes);

        const int length = 4;
        Tensor padding = arange(length).unsqueeze(0).gt(arange(rows).unsqueeze(1) % length);
        Tensor words = randint(1, ZooModels.Words, [rows, length], generator: generator);
        return (words.masked_fill(padding, 0), ((words + 1) % ZooModels.Words).masked_fill(padding, Ignored));
    }
}
