using static TorchSharp.torch;

namespace Skein.Training;

/// <content>The user's callbacks, metrics and extra state.</content>
public partial class Trainer<TBatch>
{
    private readonly LoggedMetrics metrics = new();
    private ITrainerCallback[] active = [];
    private Context? context;

    /// <summary>Callbacks that extend the loop, called in order. Every rank must have the same ones.</summary>
    public IList<ITrainerCallback> Callbacks { get; init; } = [];

    /// <summary>Additional state to include in checkpoints and elastic recovery, such as an EMA model or counters.</summary>
    public ExtraState ExtraState { get; } = new();

    /// <summary>
    /// Records this rank's value of a custom metric, which is reported in <see cref="StepInfo.Metrics"/> of the current step or, between
    /// steps, of the next one. Call it from the loss function or a callback. A later value for the same name and step replaces it.
    /// </summary>
    /// <param name="name">The metric's name, at most 128 characters. A step has at most 256 metrics.</param>
    /// <param name="value">The value.</param>
    public void Log(string name, double value) => metrics.Set(name, value);

    private void StartCallbacks(int epochs, long steps, long? planned)
    {
        context = new Context(this, epochs, Position.TotalSteps - steps, planned);
        active = [.. Callbacks, .. LauncherCallbacks.For(context)];
        foreach (ITrainerCallback callback in active) callback.OnFitStart(context);
        ExtraState.Restored = null;
    }

    private sealed class Context(Trainer<TBatch> trainer, int epochs, long first, long? planned) : FitContext
    {
        public bool IsStopRequested { get; private set; }

        public override nn.Module Model => trainer.model;

        public override optim.Optimizer Optimizer => trainer.Optimizer!;

        public override Strategy Strategy => trainer.Strategy;

        public override TrainingPosition Position => trainer.Position;

        public override long Steps => Position.TotalSteps - first;

        public override int Epochs => epochs;

        public override long? PlannedSteps => planned;

        public override ExtraState ExtraState => trainer.ExtraState;

        public override IReadOnlyDictionary<string, double> Metrics => trainer.metrics.Values;

        public override void Log(string name, double value) => trainer.Log(name, value);

        public override void RequestStop() => IsStopRequested = true;
    }
}
