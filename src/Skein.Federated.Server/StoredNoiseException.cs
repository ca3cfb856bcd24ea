using Skein.Collectives;
using Skein.Federated.Devices.Privacy;

namespace Skein.Federated.Server;

/// <summary>The stored training has other noise than this start. Nothing was written, and the job starts again with that noise.</summary>
/// <param name="noise">The noise of the training.</param>
internal sealed class StoredNoiseException(RunNoise noise) : SkeinException("the state's training began with other noise")
{
    public RunNoise Noise => noise;
}
