using System.Diagnostics;
using System.Runtime.InteropServices;
using Skein.Jobs.Strategies.Functions;
using Skein.Training.Strategies;

namespace Skein.Jobs.Functions;

/// <summary>One invocation's training: restores a worker, takes its local steps until the round or the time ends, and saves it.</summary>
/// <param name="request">The invocation.</param>
/// <param name="files">The job's files.</param>
/// <param name="timeLeft">Returns the time that remains for training.</param>
internal sealed class InvocationTraining(Invocation request, RoundFiles files, Func<TimeSpan> timeLeft)
    : TrainStrategy(LocalSgdTraining.Kind.Name), ITrainerCallback, IDisposable
{
    private const string ModelKind = "model", RandomKind = "random";

    // Between a state tensor's kind and its parameter, in the names of the optimizer file.
    private const char Separator = ':';

    private readonly List<float> outcomes = [];
    private readonly List<Tensor> loaded = [];
    private nn.Module? model;
    private TimeSpan lastStep;
    private long stepStart;

    public override StrategyTraits Traits => DeclaredTraits.FunctionInvocation;

    /// <inheritdoc cref="InvocationResult.Outcomes"/>
    public byte[] Outcomes => MemoryMarshal.AsBytes(CollectionsMarshal.AsSpan(outcomes)).ToArray();

    public override Task<JoinedStrategy> JoinAsync(Worker worker, CancellationToken cancellationToken)
    {
        model = worker.Model;
        return Task.FromResult(new JoinedStrategy(worker, new LocalSteps(request.Worker, worker.Options.WorldSize, outcomes))
        {
            Configure = trainer =>
            {
                trainer.Restore(Load());
                trainer.Callbacks.Add(this);
            },
        });
    }

    // A request made here ends the fit after the step that is starting, so every invocation makes progress.
    public void OnStepStart(FitContext fit)
    {
        if (fit.Position.TotalSteps + 1 >= request.Until.Step || timeLeft() < 2 * lastStep) fit.RequestStop();
        stepStart = Stopwatch.GetTimestamp();
    }

    public void OnStepEnd(FitContext fit, StepInfo info) => lastStep = Stopwatch.GetElapsedTime(stepStart);

    /// <summary>Writes the worker's files for the step that the trainer has reached.</summary>
    public void Save(Trainer trainer)
    {
        using var scope = NewDisposeScope();
        StateKey reached = request.Until with { Step = trainer.Position.TotalSteps };
        HashSet<string> frozen = [.. Frozen().Select(static entry => entry.Name)];
        IReadOnlyList<StateTensor> state = trainer.State();
        scope.Attach(state.Select(static part => (IDisposable)part.Value));
        ILookup<bool, StateTensor> ofModel = state.ToLookup(static part => part.Kind is ModelKind or "buffer");
        files.Write(
            RoundFiles.Optimizer(reached, request.Worker),
            [
                .. ofModel[false].Select(static part => ($"{part.Kind}{Separator}{part.Parameter}", Shaped(part))),
                ($"{RandomKind}{Separator}", random.get_rng_state()),
            ]);
        files.Write(
            RoundFiles.Model(reached, request.Worker),
            ofModel[true].Where(part => !frozen.Contains(part.Parameter)).Select(static part => (part.Parameter, Shaped(part))));

        static Tensor Shaped(StateTensor part) => part.Value.reshape([.. part.Placement.Slice.Shape]);
    }

    public void Dispose() => loaded.ForEach(static tensor => tensor.Dispose());

    // Frozen parameters are never stored: every invocation creates the same ones.
    private IEnumerable<(string Name, Tensor Value)> Frozen() =>
        model!.named_parameters().Where(static entry => !entry.parameter.requires_grad)
            .Select(static entry => (entry.name, (Tensor)entry.parameter));

    private TrainingState Load()
    {
        var parts = new Dictionary<string, StateTensor>();
        foreach ((string name, Tensor value) in Frozen()) Add(ModelKind, name, value);
        if (request.From.Step > 0)
        {
            foreach ((string name, Tensor value) in Read(RoundFiles.Model(request.From, request.Worker))) Add(ModelKind, name, value);
            foreach ((string name, Tensor value) in Read(RoundFiles.Optimizer(request.From, request.Worker)))
            {
                string[] words = name.Split(Separator, 2);
                Add(words[0], words[^1], value);
            }
        }

        if (request.IsSynchronized)
        {
            string file = RoundFiles.Synchronized(request.From with { Driver = request.Until.Driver });
            foreach ((string name, Tensor value) in Read(file)) Add(ModelKind, name, value);
        }

        return new TrainingState([[.. parts.Values]]);

        void Add(string kind, string parameter, Tensor value)
        {
            var part = new StateTensor(kind, parameter, value, Placement.Whole(value.shape));
            parts[part.Name] = part;
        }
    }

    private IEnumerable<(string Name, Tensor Value)> Read(string file)
    {
        foreach ((string Name, Tensor Value) tensor in files.Read(file))
        {
            loaded.Add(tensor.Value);
            yield return tensor;
        }
    }

    /// <summary>The inner loop of <see cref="LocalSgd"/>: one rank's slice of each global batch, and no communication.</summary>
    private sealed class LocalSteps : Strategy
    {
        private readonly List<float> outcomes;

        public LocalSteps(int rank, int worldSize, List<float> outcomes)
        {
            Rank = rank;
            WorldSize = worldSize;
            this.outcomes = outcomes;
            AveragesParameters = true;
        }

        public override int Rank { get; }

        public override int WorldSize { get; }

        protected override StepOutcome Step(TrainingStep step)
        {
            StepOutcome outcome = step.Update(step.HasSamples ? step.Backward(step.ScaleOfOwn) : default);
            outcomes.AddRange(outcome.Loss, outcome.Weight);
            return outcome with { Stop = step.StopRequested };
        }

        protected internal override void Sum(Span<double> values) { }

        protected override void BroadcastBuffers() { }
    }
}
