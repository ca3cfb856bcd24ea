using Skein.Federated.Devices.Statistics;
using static TorchSharp.torch;

namespace Skein.Federated.Server;

/// <summary>A model that is built from the devices' column statistics, because its scaling and embedding tables depend on them.</summary>
/// <param name="Plan">The statistics to compute before the first round.</param>
/// <param name="CreateModel">
/// Builds the model with its initial parameters, and the text from which devices rebuild it and its preprocessing. Each coordinator
/// process calls it once, so it must be deterministic.
/// </param>
internal sealed record FederatedPreparation(
    StatisticsPlan Plan, Func<PooledStatistics, (nn.Module<Tensor, Tensor> Model, string Preprocessing)> CreateModel);
