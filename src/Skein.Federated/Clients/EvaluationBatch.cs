using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Federated;

/// <summary>Limits the batches outside training, because the activations of a thousand large images would take gigabytes.</summary>
internal static class EvaluationBatch
{
    private const int MostSamples = 1000;
    private const long MostValues = 1 << 22;

    public static int SizeFor(Dataset<(Tensor Features, Tensor Labels)> data) => data is InMemoryDataset stored
        ? (int)Math.Clamp(MostValues * stored.Count / Math.Max(1, stored.Features.numel()), 1, MostSamples)
        : MostSamples;
}
