using Skein.Training.Checkpointing;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Keeps an exponential moving average (EMA) of a model's trained parameters, like PyTorch's <c>AveragedModel</c> (Polyak and Juditsky
/// 1992, "Acceleration of stochastic approximation by averaging"). Each rank averages only its own shards, in at least FP32. The average
/// is part of checkpoints and of an elastic job's state. Buffers and <see cref="RemoteEmbedding"/> tables are not averaged.
/// Not thread-safe.
/// </summary>
/// <remarks>
/// Add it to <see cref="Trainer{TBatch}.Callbacks"/>. In a custom loop, call <see cref="Attach"/> before loading a checkpoint, and
/// <see cref="Update"/> after each step.
/// </remarks>
public sealed class ExponentialMovingAverage : ITrainerCallback, IDisposable
{
    private readonly double decay;
    private readonly Dictionary<string, Tensor> averages = [];
    private Strategy? strategy;
    private nn.Module? model;
    private string name = "";
    private long updates;
    private bool isApplied;

    /// <summary>Creates an average that starts at the parameters after the first step.</summary>
    /// <param name="decay">The weight of the previous average in each update, at least 0 and below 1.</param>
    public ExponentialMovingAverage(double decay)
    {
        this.decay = decay is >= 0 and < 1
            ? decay
            : throw new ArgumentOutOfRangeException(nameof(decay), decay, "the decay must be at least 0 and below 1");
    }

    /// <summary>Follows a model that is attached to a strategy. With another strategy than before, the average starts again.</summary>
    public void Attach(Strategy strategy, nn.Module model)
    {
        ArgumentNullException.ThrowIfNull(strategy);
        ArgumentNullException.ThrowIfNull(model);
        CheckNotApplied();
        if (strategy == this.strategy) return;
        Dispose();
        this.strategy = strategy;
        this.model = model;
        name = strategy.AddedState.Count == 0 ? "ema" : $"ema{strategy.AddedState.Count + 1}";
        strategy.AddedState.Add(ListState);
    }

    /// <summary>Moves the average toward the current parameters. It does not communicate.</summary>
    /// <exception cref="InvalidOperationException">No model is attached, or the result of <see cref="Apply"/> is not disposed.</exception>
    public void Update()
    {
        CheckNotApplied();
        VisitParameters((parameter, average) =>
        {
            if (updates == 0) average.copy_(parameter.Value);
            else average.mul_(decay).add_(parameter.Value, alpha: 1 - decay);
        });
        updates++;
    }

    /// <summary>
    /// Gives the model the averaged parameters until the result is disposed, to evaluate it or to save <see cref="Strategy.FullState"/>.
    /// All ranks must call it and dispose the result, between steps. Checkpoints still get the trained parameters.
    /// </summary>
    /// <exception cref="InvalidOperationException">Nothing has been averaged yet, or the average is already applied.</exception>
    public IDisposable Apply()
    {
        CheckNotApplied();
        if (updates == 0) throw new InvalidOperationException("the moving average is empty: train for at least one step first");
        var trained = new Dictionary<string, Tensor>();
        VisitParameters((parameter, average) =>
        {
            trained[parameter.Parameter] = parameter.Value.to(CPU, copy: true).DetachFromDisposeScope();
            parameter.Value.copy_(AverageOverRanks(average));
        });
        Publish();
        isApplied = true;
        // If another average is applied already, that one has the trained values.
        IReadOnlyDictionary<string, Tensor>? outer = strategy!.SetAsideValues;
        strategy.SetAsideValues = outer ?? trained;
        return new Core.OnDispose(() =>
        {
            isApplied = false;
            strategy?.SetAsideValues = outer;
            VisitParameters((parameter, _) =>
            {
                using Tensor value = trained[parameter.Parameter];
                parameter.Value.copy_(value);
            });
            Publish();
        });
    }

    /// <summary>Frees the average, and removes it from the strategy's state.</summary>
    public void Dispose()
    {
        strategy?.AddedState.Remove(ListState);
        foreach (Tensor average in averages.Values) average.Dispose();
        averages.Clear();
        strategy = null;
        updates = 0;
    }

    void ITrainerCallback.OnStepEnd(FitContext fit, StepInfo info) => Update();

    private void CheckNotApplied()
    {
        if (isApplied) throw new InvalidOperationException("the model has the averaged parameters: dispose the result of Apply() first");
    }

    // A parameter that was frozen after it had been trained stays in the average.
    private void VisitParameters(Action<StateTensor, Tensor> visit)
    {
        if (strategy is null) throw new InvalidOperationException("the moving average has no model: call Attach first");
        using var noGradient = no_grad();
        foreach (ParameterHolder holder in strategy.LearnedHolders(model!))
        {
            foreach (StateTensor parameter in holder.Parts(StateKinds.Extra, holder.Parameter))
            {
                using DisposeScope scope = NewDisposeScope();
                using Tensor value = parameter.Value;
                if (holder.IsTrained && !averages.ContainsKey(parameter.Parameter))
                {
                    Tensor wide = value.to(promote_types(value.dtype, float32), copy: true);
                    averages.Add(parameter.Parameter, wide.contiguous().DetachFromDisposeScope());
                }

                if (averages.TryGetValue(parameter.Parameter, out Tensor? average)) visit(parameter, average);
            }
        }
    }

    private List<StateTensor> ListState()
    {
        List<StateTensor> state = [StateTensor.OfNumber(StateKinds.Extra, name, updates, Placement.Whole(), count => updates = count)];
        VisitParameters((parameter, average) => state.Add(
            new(StateKinds.Extra, $"{name}.{parameter.Parameter}", average.alias().DetachFromDisposeScope(), parameter.Placement)));
        return state;
    }

    // Ranks that take local steps have averaged different parameters.
    private Tensor AverageOverRanks(Tensor average)
    {
        if (strategy is not { AveragesParameters: true, Others.Groups: [var group] }) return average;
        Tensor mean = average.clone();
        group.AllReduce(mean, ReduceOperation.Average);
        return mean;
    }

    // The optimizer's tensors may be shards or master weights, from which the model's own are derived.
    private void Publish()
    {
        using var noGradient = no_grad();
        if (strategy!.ShardsParameters) strategy.OnRestored(model!, new HashSet<string>());
        else strategy.CopyMastersToModel();
    }
}
