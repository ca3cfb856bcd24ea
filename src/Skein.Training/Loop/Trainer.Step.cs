using System.Diagnostics;
using Skein.Training.Optimizers;
using Skein.Training.Telemetry;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>One step, and the optimizer that makes it.</content>
public partial class Trainer<TBatch>
{
    // The norm takes a pass over all gradients, and on a GPU a wait for it.
    private const int StepsBetweenNorms = 100;

    // An activity for each would slow short steps down, and flood a collector.
    private const int SpansPerSecond = 5;
    private readonly SampledSteps spans = new();

    // Where this thread's time is booked; a new one for each fit.
    private StepClock? clock;
    private ModuleSpans? modules;

    private StepOutcome Step(optim.Optimizer optimizer, StepBatch batch, long step)
    {
        using Activity? activity = spans.Next(Stopwatch.Frequency / SpansPerSecond)
            ? TrainingInstruments.Activities.StartActivity("step")
            : null;
        KeepForLosses();
        SufferFaults(batch);
        foreach (ITrainerCallback callback in active) callback.OnStepStart(context!);
        anomalies?.Begin(Position.TotalSteps + 1);
        long start = Stopwatch.GetTimestamp();
        TimeSpan communicationBefore = Strategy.CommunicationTime;
        if (LearningRate is not null)
        {
            double rate = LearningRate(Position.TotalSteps);
            foreach (optim.ILearningRateController group in optimizer.ParamGroups) group.LearningRate = rate;
        }

        // Dropped rather than zeroed: the backward pass then hands its fresh gradients over instead of adding to zeros.
        foreach (Parameter parameter in withGradients) parameter.grad = null;
        var made = new TrainingStep(batch, optimizer, optimized)
        {
            Position = Position,
            MaxNorm = MaxGradientNorm,
            MaxValue = MaxGradientValue,
            // That of a divided model would take a collective.
            MeasuresNorm = (Position.TotalSteps + 1) % StepsBetweenNorms == 0 && !Strategy.DividesParameters,
            Agreed = Check,
        };
        StepOutcome outcome = Strategy.Run(made);
        foreach (BackwardFailure failure in failures) failure.ThrowIfAny();
        outcome = batch.IsSum
            ? outcome with { Loss = outcome.Weight > 0 ? outcome.Loss / outcome.Weight : 0 }
            : outcome with { Weight = outcome.Weight > 0 ? 1 : 0 };
        Position = Position.Next(batch.GlobalSize);
        Generation?.EndStep(Position);
        if (Position.TotalSteps % VerifyReplicas == 0) CompareReplicas();

        TimeSpan communication = Strategy.CommunicationTime - communicationBefore;
        StepPhases phases = clock!.Take();
        var info = new StepInfo(
            step + 1, Position.Epoch, outcome.Loss, batch.GlobalSize, optimizer.ParamGroups.First().LearningRate, made.GradientNorm,
            Stopwatch.GetElapsedTime(start) - communication, communication)
        {
            Phases = phases,
            TimesPlanned = phases.Total / PlannedStep,
            OwnLossIsFinite = batch.OwnLossIsFinite,
            OwnLoss = batch.OwnLoss,
            OwnSamples = batch.LocalSize,
        };
        info = Strategy.WithMeasurements(info);
        modules?.EndStep();
        TrainingInstruments.Record(info);
        activity?.SetTag("skein.training.step", Position.TotalSteps);
        foreach (ITrainerCallback callback in active) callback.OnStepEnd(context!, info with { Metrics = metrics.Values });
        StepCompleted?.Invoke(info with { Metrics = metrics.Values });
        metrics.Clear();

        Schedules.EndStep(Position, outcome.Loss);
        return outcome;

        void Check(StepOutcome agreed)
        {
            foreach (BackwardFailure failure in failures) failure.ThrowIfAny();
            if (!float.IsFinite(agreed.Loss)) Strategy.Layout.ExplainNonFinite(() => batch.HasFiniteLoss(Strategy));
            Mirror?.Wait();
        }
    }

    private void Attach()
    {
        // Before the strategy puts others in the place of the parameters that a given optimizer is over.
        if (createOptimizer is null && Strategy.DividesParameters)
        {
            optim.Optimizer given = Optimizer!;
            move ??= ReferenceEquals(given, Strategy.AttachedOptimizer) ? _ => given : OptimizerParameters.Move(given, model);
        }

        Strategy.Attach(model);
    }

    private optim.Optimizer PrepareOptimizer()
    {
        if (move is not null) (createOptimizer, Optimizer, move) = (move, null, null);
        Parameter[] trained = ModelParameters.Trainable(model);
        if (trained.Length == 0 && !model.modules().OfType<RemoteEmbedding>().Any())
        {
            throw new InvalidOperationException("the model has no parameter that requires a gradient, so there is nothing to train");
        }

        OptimizedParameters? given = createOptimizer is null ? null : Strategy.OptimizedParameters(model);
        bool isNew = Optimizer is null;
        Optimizer ??= createOptimizer!(given!);
        IReadOnlyList<Parameter> now = given is null ? trained : [.. given];
        if (given is not null && !isNew) OptimizerParameters.Add(Optimizer, [.. now.Where(parameter => !offered.Contains(parameter))]);
        if (createOptimizer is null && OptimizerParameters.HasDisposed(Optimizer))
        {
            throw new InvalidOperationException(
                "the optimizer holds a disposed parameter, probably because a layer's weight was replaced: create a new optimizer and "
                + "Trainer, or pass the Trainer an optimizer factory");
        }

        optimized = now;
        offered.UnionWith(createOptimizer is null ? model.parameters() : now);
        IReadOnlySet<Parameter> updated = OptimizerParameters.Distinct(Optimizer);
        if (updated.FirstOrDefault(parameter => !offered.Contains(parameter)) is { } foreign)
        {
            throw new InvalidOperationException(
                $"the optimizer holds a parameter of shape [{string.Join(", ", foreign.shape)}] that the strategy does not train: create "
                + "the optimizer from the model's parameters, and move any parameters of the loss into the model");
        }

        // Of one that was frozen since the last fit an old gradient would be applied in every step.
        foreach (Parameter parameter in updated.Concat(model.parameters())) parameter.grad = null;
        withGradients = [.. trained.Concat(now).Distinct(ModelParameters.Identity).Cast<Parameter>()];
        isPrepared = true;
        return Optimizer;
    }
}
