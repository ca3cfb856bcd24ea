using Skein.Core.Numerics;
using Skein.Federated.Devices.Updates;
using Skein.Federated.Privacy;

namespace Skein.Federated.Devices;

/// <summary>
/// A device's model and data, as a <see cref="DeviceClient"/> uses them. Parameters are one vector, in the order of
/// <see cref="Signature"/>. Calls never overlap.
/// </summary>
internal interface ILocalTrainer
{
    /// <summary>The model's tensors, which must equal the coordinator's.</summary>
    ModelSignature Signature { get; }

    /// <summary>The number of trainable values and running statistics.</summary>
    int Length { get; }

    /// <summary>False if the data is a partition of a shared data set, as in an experiment.</summary>
    bool HasOwnData { get; }

    /// <summary>The optimizers that it trains with. A coordinator that needs another refuses the device.</summary>
    OptimizerSupport Optimizers { get; }

    /// <summary>Whether it also has <see cref="LocalTraining.Muon"/>.</summary>
    internal bool HasMuon => false;

    /// <summary>Runs a round's local training.</summary>
    /// <returns>The update, whose memory the trainer does not reuse, and the mean training loss.</returns>
    /// <exception cref="FederatedException">This trainer cannot train as the round asks.</exception>
    Task<(ClientUpdate Update, double Loss)> TrainAsync(LocalRound round, CancellationToken cancellationToken);

    /// <summary>Evaluates parameters on the device's held-out data; returns null if it has none.</summary>
    Task<LocalEvaluation?> EvaluateAsync(float[] parameters, CancellationToken cancellationToken);

    /// <summary>Receives the final global model, before the coordinator is told that the device has it.</summary>
    void Finish(float[] parameters);
}

/// <summary>How an <see cref="ILocalTrainer"/> treats <see cref="LocalTraining.Optimizer"/>.</summary>
internal enum OptimizerSupport
{
    /// <summary>It has all of <see cref="LocalTraining.Optimizers"/>.</summary>
    Named,

    /// <summary>It always uses an optimizer that the user supplied.</summary>
    Custom,
}

/// <summary>The local training that a coordinator asks of a device.</summary>
/// <param name="Round">The round, from 1.</param>
/// <param name="Client">The device's client number.</param>
/// <param name="Seed">The run's seed.</param>
/// <param name="Parameters">The global model, which must not be changed.</param>
/// <param name="Plan">The epochs, batch size and optimizer.</param>
/// <param name="Term">The strategy's addition to every gradient; null for none.</param>
/// <param name="PrivateSteps">The DP-SGD steps that replace the plan's epochs; null without sample-level privacy.</param>
/// <param name="ExpectedBatch">The divisor of each DP-SGD step's noisy sum.</param>
internal sealed record LocalRound(
    int Round, int Client, long Seed, float[] Parameters, LocalTraining Plan, GradientTerm? Term, RoundPrivacy? PrivateSteps,
    double ExpectedBatch)
{
    /// <summary>Whether the round has any kind of differential privacy.</summary>
    internal bool HasNoise { get; init; }

    /// <summary>Whether the score is complete, so that held-out rows train too.</summary>
    internal bool IsRefit { get; init; }

    /// <summary>Returns the generator that shuffles a client's samples in a round, on a device and in a simulation alike.</summary>
    public static SplitMix64 OrderOf(long seed, int round, int client) => new(seed, ((long)round << 32) + client);
}

/// <summary>A model's quality on a device's held-out data.</summary>
/// <param name="Loss">The mean loss.</param>
/// <param name="Accuracy">The fraction classified correctly; null if the task is not classification.</param>
/// <param name="Samples">The number of samples.</param>
internal sealed record LocalEvaluation(double Loss, double? Accuracy, long Samples)
{
    /// <summary>Further figures by name; null for none.</summary>
    public IReadOnlyDictionary<string, double>? Metrics { get; init; }
}
