using Skein.Training.Data;

namespace Skein.Federated.Clients;

/// <summary>Limits the batches outside training, because the activations of a thousand large images would take gigabytes.</summary>
internal static class EvaluationBatch
{
    private const int MaxSamples = 1000;
    private const long MaxValues = 1 << 22;

    public static int SizeFor(Dataset<(Tensor Features, Tensor Labels)> data) => data is InMemoryDataset stored
        ? (int)Math.Clamp(MaxValues * stored.Count / Math.Max(1, stored.Features.numel()), 1, MaxSamples)
        : MaxSamples;
}
