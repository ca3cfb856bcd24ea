using System.Runtime.InteropServices;
using Grpc.Core;
using Skein.Federated.Devices;
using Skein.Federated.Devices.Statistics;
using Skein.Federated.Strategies;
using Skein.Training;
using static TorchSharp.torch;

namespace Skein.Federated.Server;

/// <summary>The model that a coordinator trains, and what is derived from its initial state. Owns the module.</summary>
internal sealed class CoordinatorModel : IDisposable
{
    private readonly float[] head = [];

    /// <exception cref="FederatedException">The model is too large, cannot use the test data, or does not suit the privacy.</exception>
    public CoordinatorModel(
        nn.Module<Tensor, Tensor> module, Func<Tensor, Tensor, Tensor> loss, string? preprocessing, FederatedServerOptions options,
        ModelSignature? signature = null)
    {
        Global = new GlobalModel(module, loss);
        CoordinatorLimits.CheckModel(module.parameters().Where(static one => one.requires_grad).Sum(static one => one.numel()), options);
        CoordinatorLimits.CheckPublished(module.parameters().Sum(static one => one.numel()), options);
        // Before the check of the data, whose evaluation mode would make every normalization layer look frozen.
        Signature = signature ?? ModuleSignature.Of(module);
        Initial = Global.Read();
        Preprocessing = preprocessing;
        if (options.CreatePrivacy?.Invoke() is not null && Signature.PrivacyConflict is { } conflict)
        {
            throw new FederatedException(conflict);
        }

        if (options.TestData is { } test) DataCheck.Run(module, loss, test, Enumerable.Range(0, test.Count), "the test data");
        Origin = TrainingOrigin.Of(Initial, preprocessing, options, Lora.IsApplied(module) ? Signature.Digest : null);
        if (options.CreateStrategy().Personalization is not { } personal) return;
        head = Initial[^MeasureHead(personal)..];
        Initial = Initial[..^head.Length];
        Personal = new() { HeadLength = head.Length, InitialHead = CoordinatorStore.HashOf(head), Proximity = personal.Proximity };
    }

    public GlobalModel Global { get; }

    public ModelSignature Signature { get; }

    /// <summary>The shared parameters before the first round.</summary>
    public float[] Initial { get; }

    /// <summary>The text that devices get when the column statistics are complete; null if there are none.</summary>
    public string? Preprocessing { get; }

    public TrainingOrigin Origin { get; }

    /// <summary>The terms of the devices' personal models; null if they keep none.</summary>
    public PersonalTerms? Personal { get; }

    /// <summary>The number of running statistics that end the shared parameters.</summary>
    public int SharedStatistics => head is [] ? Signature.StatisticsLength : 0;

    /// <summary>Returns the vector of <see cref="Global"/>, whose personal layers keep their initial values.</summary>
    public float[] AppendHead(float[] shared) => head is [] ? shared : [.. shared, .. head];

    /// <summary>Returns the initial values of the personal layers if they have this hash, or else null.</summary>
    public byte[]? FindHead(string hash) => hash == Personal?.InitialHead ? MemoryMarshal.AsBytes(head.AsSpan()).ToArray() : null;

    public void Dispose() => Global.Dispose();

    private int MeasureHead(Personalization personal)
    {
        try
        {
            return personal.MeasureHead(Global);
        }
        catch (ArgumentException error)
        {
            throw new FederatedException(
                $"fedper:{personal.Layers} leaves no layer of this model to share: start a --new-run with fewer layers, or with ditto",
                error);
        }
    }
}

/// <summary>Holds this process's model, which does not exist while column statistics are being computed. Thread-safe.</summary>
/// <param name="plan">The column statistics; null if the model does not depend on any.</param>
/// <param name="run">See <see cref="FederatedServerOptions.Run"/>.</param>
internal sealed class ModelSlot(StatisticsPlan? plan, int run = 0)
{
    private static readonly TimeSpan StartTime = TimeSpan.FromSeconds(10);

    private readonly TaskCompletionSource filled = new(TaskCreationOptions.RunContinuationsAsynchronously);

    public StatisticsPlan? Plan => plan;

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

    /// <summary>
    /// Waits until <see cref="CurrentGrain"/> is right. A restarted process listens before it has rebuilt its model, and the grain of the
    /// finished statistics would tell a device that it has no part in the open sum.
    /// </summary>
    /// <exception cref="RpcException">The process is still starting, and the device should retry.</exception>
    public async Task AwaitPhaseAsync()
    {
        Task started = WasFinished.Task;
        await started.WaitAsync(StartTime).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        if (!started.IsCompleted) throw new RpcException(new Status(StatusCode.Unavailable, "the coordinator is starting"));
    }

    /// <summary>Returns the grain that devices are working for now.</summary>
    public IRoundsGrain CurrentGrain(IGrainFactory grains) =>
        plan is null || Network is not null ? grains.GetGrain<ITrainingGrain>(run) : grains.GetGrain<IStatisticsGrain>(run);
}
