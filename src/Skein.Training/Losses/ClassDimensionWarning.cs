using Microsoft.Extensions.Logging;
using Skein.Collectives.Rendezvous;
using static TorchSharp.torch;

namespace Skein.Training.Losses;

/// <summary>Warns once about logits whose shape does not show which dimension holds the classes. Thread-safe.</summary>
/// <param name="logger">Receives the warning. Null: standard error.</param>
internal sealed class ClassDimensionWarning(ILogger? logger)
{
    private bool hasWarned;

    public static ClassDimensionWarning OfThisProcess { get; } = new(null);

    /// <summary>Reports logits that fit their labels with the classes in the second dimension and in the last.</summary>
    public void Report(Tensor logits)
    {
        if (logits.size(1) == 1 || Interlocked.Exchange(ref hasWarned, true)) return;
        (logger ?? LauncherEnvironment.CreateLogger()).LogWarning(
            "LossSum.CrossEntropy takes the last dimension of logits of shape [{Shape}] as the classes, but the second fits too: pass "
            + "classDimension: -1 to confirm that, or classDimension: 1 for PyTorch's layout",
            string.Join(", ", logits.shape));
    }
}
