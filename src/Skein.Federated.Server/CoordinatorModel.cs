using Skein.Federated.Devices;
using Skein.Federated.Server.Grains;
using Skein.Training;
using static TorchSharp.torch;

namespace Skein.Federated.Server;

/// <summary>The model that a coordinator trains, and what is derived from its initial state. Owns the module.</summary>
internal sealed class CoordinatorModel : IDisposable
{
    /// <exception cref="FederatedException">The model is too large, cannot use the test data, or does not suit the privacy.</exception>
    public CoordinatorModel(
        nn.Module<Tensor, Tensor> module, Func<Tensor, Tensor, Tensor> loss, string? preprocessing, FederatedServerOptions options)
    {
        Global = new GlobalModel(module, loss);
        CoordinatorLimits.CheckModel(module.parameters().Where(static one => one.requires_grad).Sum(static one => one.numel()), options);
        // Before the check of the data, whose evaluation mode would make every normalization layer look frozen.
        (Signature, Initial, Preprocessing) = (ModuleSignature.Of(module), Global.Read(), preprocessing);
        if (options.CreatePrivacy?.Invoke() is not null && Signature.PrivacyConflict is { } conflict)
        {
            throw new FederatedException(conflict);
        }

        if (options.TestData is { } test) DataCheck.Run(module, loss, test, Enumerable.Range(0, test.Count), "the test data");
        Origin = TrainingOrigin.Of(Initial, preprocessing, options, Lora.IsApplied(module) ? Signature.Digest : null);
    }

    public GlobalModel Global { get; }

    public ModelSignature Signature { get; }

    /// <summary>The parameters before the first round.</summary>
    public float[] Initial { get; }

    /// <summary>The text that devices get when the column statistics are complete; null if there are none.</summary>
    public string? Preprocessing { get; }

    public TrainingOrigin Origin { get; }

    public void Dispose() => Global.Dispose();
}

/// <summary>Holds this process's model, which does not exist while column statistics are being computed. Thread-safe.</summary>
/// <param name="plan">The column statistics; null if the model does not depend on any.</param>
/// <param name="run">See <see cref="FederatedServerOptions.Run"/>.</param>
internal sealed class ModelSlot(Statistics.StatisticsPlan? plan, int run = 0)
{
    private readonly TaskCompletionSource filled = new(TaskCreationOptions.RunContinuationsAsynchronously);

    public Statistics.StatisticsPlan? Plan => plan;

    /// <summary>Whether a device with its own data has joined through this process.</summary>
    public bool HasSeenOwnData { get; set; }

    /// <summary>Completes when the model exists.</summary>
    public Task Filled => filled.Task;

    /// <summary>Says, once this process has read the state, whether the training had already ended.</summary>
    public TaskCompletionSource<bool> WasFinished { get; } = new(TaskCreationOptions.RunContinuationsAsynchronously);

    /// <exception cref="InvalidOperationException">The model does not exist yet.</exception>
    public CoordinatorModel Value =>
        Network ?? throw new InvalidOperationException("the model does not exist until the devices' column statistics are complete");

    /// <summary>The model; null before it exists, and in a federation of trees.</summary>
    public CoordinatorModel? Network { get; private set; }

    /// <inheritdoc cref="CoordinatorModel.Preprocessing"/>
    public string? Preprocessing { get; private set; }

    public void Fill(CoordinatorModel model)
    {
        Network = model;
        Fill(model.Preprocessing);
    }

    public void Fill(string? preprocessing)
    {
        Preprocessing = preprocessing;
        filled.SetResult();
    }

    /// <summary>Returns the grain that devices are working for now.</summary>
    public IRoundsGrain CurrentGrain(IGrainFactory grains) =>
        plan is null || Network is not null ? grains.GetGrain<ITrainingGrain>(run) : grains.GetGrain<IStatisticsGrain>(run);
}
