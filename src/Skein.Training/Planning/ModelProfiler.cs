using System.Diagnostics;
using Skein.Training.Data;
using Skein.Training.Optimizers;
using Skein.Training.Strategies.Pipeline;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Planning;

/// <summary>
/// Profiles a model's time and memory per layer at two micro-batch sizes. To capture contention for memory and caches, it runs concurrently
/// in as many processes as a host has workers, up to the core count. Not thread-safe.
/// </summary>
/// <remarks>
/// Each process has a worker's thread settings and measures for 2.5 seconds or 300 passes; other micro-batch sizes are extrapolated
/// linearly. The profile covers forward and backward time, including the loss and data loading; the memory saved for the backward pass,
/// each pass's peak and allocator fragmentation; the parameters that tensor parallelism would shard and the activations that it would
/// exchange; and the optimizer's cost per parameter, the speed of memory copies and a worker's baseline memory. A model that is neither a
/// <c>Sequential</c> nor an <c>ILayeredModel</c> is profiled as one layer.
/// </remarks>
internal sealed class ModelProfiler
{
    private const int Repetitions = 3;

    // The first optimizer steps make the runtime compile in the background, which allocates too.
    private const int StateRepetitions = 7;

    // Short passes are repeated more often: until the runtime has compiled their code again, and by chance less.
    private const int MaxRepetitions = 300;
    private static readonly TimeSpan Repeating = TimeSpan.FromSeconds(2.5);

    // As many as it takes until what is freed is torn into pieces as much as it will be.
    private const int PassesInRow = 4;
    private static readonly TimeSpan LongestPass = TimeSpan.FromSeconds(3);

    private readonly ProcessGroup group;
    private readonly nn.Module<Tensor, Tensor> model;
    private readonly Func<Tensor, Tensor, Tensor> loss;
    private readonly InMemoryDataset data;
    private readonly (string Name, nn.Module<Tensor, Tensor> Layer)[] layers;
    private readonly TensorProbe probe;

    private ModelProfiler(
        ProcessGroup group, nn.Module<Tensor, Tensor> model, Func<Tensor, Tensor, Tensor> loss, InMemoryDataset data,
        (string, nn.Module<Tensor, Tensor>)[] layers, TensorProbe probe)
    {
        (this.group, this.model, this.loss, this.data) = (group, model, loss, data);
        (this.layers, this.probe) = (layers, probe);
    }

    /// <summary>
    /// Profiles a float32 model on the CPU, on a dedicated thread. Its parameters do not change. Every rank of <paramref name="group"/>
    /// must call it, and receives the mean over the ranks.
    /// </summary>
    /// <remarks>
    /// <paramref name="largest"/> is the largest micro-batch size to profile, 2 or more; it is reduced if a pass would take longer than
    /// three seconds. Without <paramref name="measuresPeaks"/>, the slow measurements of a whole step's memory are skipped.
    /// </remarks>
    /// <exception cref="PlatformNotSupportedException">Memory cannot be measured here.</exception>
    internal static Task<ModelProfile> MeasureAsync(
        ProcessGroup group, nn.Module<Tensor, Tensor> model, Func<Tensor, Tensor, Tensor> loss, InMemoryDataset data,
        Func<IReadOnlyList<Parameter>, optim.Optimizer> createOptimizer, TensorParallelPlan? plan, int largest, bool measuresPeaks)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(largest, 2);
        return TrainingThread.Run("skein-profile", () =>
        {
            (string, nn.Module<Tensor, Tensor>)[] layers =
                ModuleTree.IsLayered(model) ? [.. ModuleTree.LayersOf(model)] : [("model", model)];
            using OneDnnMatmul.Scope? products = OneDnnMatmul.For(model)?.TurnOn();
            using FusedOperator.Scope fused = FusedOperator.Enable();
            using var probe = new TensorProbe(model, layers, plan);
            var profiler = new ModelProfiler(group, model, loss, data, layers, probe) { MeasuresPeaks = measuresPeaks };
            return profiler.Measure(createOptimizer, largest);
        });
    }

    private static ProcessMemory Memory => ProcessMemory.Current;

    private bool MeasuresPeaks { get; init; }

    private ModelProfile Measure(Func<IReadOnlyList<Parameter>, optim.Optimizer> createOptimizer, int largest)
    {
        Memory.Start();
        double loadPeak = Memory.Peak;
        ProcessMemory.CollectGarbage();
        using var modes = TrainingModes.Train(model);
        (int fewer, int more) = ChooseSizes(largest);
        LayerMeasurement[] small = MeasureLayers(fewer), large = MeasureLayers(more);
        LinearCost training = FitPeak(TrainingPeak, fewer, more);
        LinearCost evaluation = FitPeak(EvaluationPeak, fewer, more);
        OptimizerMeasurement optimizer = MeasureOptimizer(createOptimizer);
        foreach (Parameter parameter in model.parameters()) parameter.grad = null;
        long parameterBytes = ModelParameters.Of(model).Sum(static entry => entry.Bytes);
        double baseBytes = Memory.BeginPeak() - parameterBytes;

        LayerMeasurement[] averageSmall = [.. small.Select(Average)], averageLarge = [.. large.Select(Average)];
        LayerProfile[] profiles = [.. averageSmall.Zip(averageLarge, (first, second) => Fit(fewer, first, more, second))];
        double[] scalars = [optimizer.Seconds, optimizer.CopySeconds, baseBytes, loadPeak, optimizer.OrthogonalizationSeconds];
        group.AllReduce(scalars.AsSpan(), ReduceOperation.Average);
        return new ModelProfile
        {
            Layers = Describe(profiles[..^1], more),
            Loss = profiles[^1] with
            {
                Name = "loss",
                DividedTime = probe.DividesLogits ? 1 : 0,
                DividedBytes = probe.DividesLogits ? 1 : 0,
            },
            IsLayered = ModuleTree.IsLayered(model),
            TensorLimits = probe.Limits(),
            OptimizerSeconds = scalars[0],
            OrthogonalizationSeconds = scalars[4],
            OptimizerBytes = optimizer.Bytes,
            CopySeconds = scalars[1],
            TrainingPeak = training,
            EvaluationPeak = evaluation,
            BaseBytes = scalars[2],
            LoadPeakBytes = scalars[3],
            Threads = get_num_threads(),
            Cores = Environment.ProcessorCount,
        };
    }

    private LinearCost FitPeak(Func<int, double> measure, int fewer, int more) =>
        MeasuresPeaks ? LinearCost.ThroughPositive(fewer, measure(fewer), more, measure(more)) : default;

    private (int Fewer, int More) ChooseSizes(int largest)
    {
        Pass(1, watchMemory: false);
        LayerMeasurement[] one = Pass(1, watchMemory: false);
        double seconds = one.Sum(static layer => layer.Forward + layer.Backward);
        int more = Agree((int)Math.Clamp(LongestPass.TotalSeconds / seconds, 2, largest));
        return (Math.Max(1, more / 4), more);
    }

    // All ranks take rank 0's choice, because they have to measure at the same time.
    private int Agree(int choice) => ValueCollectives.Broadcast(group, choice, root: 0);

    private LayerMeasurement[] MeasureLayers(int samples)
    {
        Pass(samples, watchMemory: false);
        var passes = new List<LayerMeasurement[]>();
        long begin = Stopwatch.GetTimestamp();
        bool goesOn = true;
        while (goesOn)
        {
            group.Barrier();
            passes.Add(Pass(samples, watchMemory: false));
            bool isEnough = passes.Count >= Repetitions && (passes.Count == MaxRepetitions || Stopwatch.GetElapsedTime(begin) > Repeating);
            goesOn = Agree(isEnough ? 0 : 1) > 0;
        }

        // The runtime's compiler allocates and frees in the background, which distorts a single measurement now and then.
        LayerMeasurement[][] memory =
            MeasuresPeaks ? [.. Enumerable.Range(0, Repetitions).Select(_ => Pass(samples, watchMemory: true))] : [passes[0]];
        passes.RemoveRange(0, passes.Count / 2);
        return [.. memory[0].Select((layer, index) => layer with
        {
            Saved = Median(memory.Select(pass => pass[index].Saved)),
            BackwardChange = Median(memory.Select(pass => pass[index].BackwardChange)),
            Forward = Median(passes.Select(pass => pass[index].Forward)),
            Backward = Median(passes.Select(pass => pass[index].Backward)),
            DividedSeconds = Median(passes.Select(pass => pass[index].DividedSeconds)),
        })];
    }

    private static T Median<T>(IEnumerable<T> values)
    {
        T[] sorted = [.. values.Order()];
        return sorted[sorted.Length / 2];
    }

    /// <summary>Runs each layer, and the loss as the last, forward and then backward, each with a graph of its own.</summary>
    private LayerMeasurement[] Pass(int samples, bool watchMemory)
    {
        foreach (Parameter parameter in model.parameters()) parameter.grad = null;
        using DisposeScope scope = NewDisposeScope();
        long begin = Stopwatch.GetTimestamp();
        (Tensor features, Tensor labels) = Batch(samples);
        double fetching = Stopwatch.GetElapsedTime(begin).TotalSeconds;
        var measured = new LayerMeasurement[layers.Length + 1];
        var graphs = new (Tensor Input, Tensor Output)[measured.Length];
        Tensor output = features;
        for (int i = 0; i < measured.Length; i++)
        {
            // As in training: what no parameter has changed yet needs no gradient.
            bool needsGradient = output.requires_grad;
            Tensor input = output.detach().requires_grad_(needsGradient);
            probe.Begin();
            (double seconds, long peak, long change) = Watch(
                watchMemory, () => output = i < layers.Length ? layers[i].Layer.call(input) : loss(input, labels));
            graphs[i] = (input, output);
            measured[i] = new LayerMeasurement(
                // Whoever has the first layer fetches what it reads.
                Forward: seconds + (i == 0 ? fetching : 0),
                ForwardPeak: peak,
                Saved: change,
                OutputBytes: output.numel() * output.ElementSize,
                DividedSeconds: probe.Seconds,
                DividedBytes: probe.Bytes,
                Collectives: [.. probe.Collectives]);
        }

        Tensor? gradient = null;
        for (int i = measured.Length - 1; i >= 0; i--)
        {
            (Tensor input, Tensor result) = graphs[i];
            if (!result.requires_grad) break;
            (double seconds, long peak, long change) = Watch(watchMemory, () =>
            {
                if (gradient is null) result.backward();
                else result.backward([gradient]);
                if (gradient is not null) graphs[i + 1].Input.grad = null;
                gradient?.Dispose();
            });
            gradient = input.grad;
            measured[i] = measured[i] with { Backward = seconds, BackwardPeak = peak, BackwardChange = change };
        }

        return measured;
    }

    private static (double Seconds, long Peak, long Change) Watch(bool memory, Action run)
    {
        if (!memory) return (Time(run), 0, 0);
        double seconds = 0;
        long change = 0;
        long peak = Memory.MeasureRise(() =>
        {
            long before = Memory.InUse;
            seconds = Time(run);
            change = Memory.InUse - before;
        });
        return (seconds, peak, change);
    }

    private static double Time(Action run)
    {
        long start = Stopwatch.GetTimestamp();
        run();
        return Stopwatch.GetElapsedTime(start).TotalSeconds;
    }

    private double TrainingPeak(int samples)
    {
        foreach (Parameter parameter in model.parameters()) parameter.grad = null;
        return PeakInRow(samples, result =>
        {
            result.backward();
            foreach (Parameter parameter in model.parameters()) parameter.grad = null;
        });
    }

    private double EvaluationPeak(int samples)
    {
        using var modes = TrainingModes.Evaluate(model);
        using var noGradient = no_grad();
        return PeakInRow(samples, static _ => { });
    }

    private double PeakInRow(int samples, Action<Tensor> follow) => Memory.MeasureRise(() =>
    {
        for (int pass = 0; pass < PassesInRow; pass++)
        {
            using DisposeScope scope = NewDisposeScope();
            (Tensor features, Tensor labels) = Batch(samples);
            follow(loss(model.call(features), labels));
        }
    });

    /// <summary>Measures the optimizer on copies of the parameters, so that the model stays as it is.</summary>
    private OptimizerMeasurement MeasureOptimizer(Func<IReadOnlyList<Parameter>, optim.Optimizer> createOptimizer)
    {
        using DisposeScope scope = NewDisposeScope();
        Parameter[] trained = ModelParameters.Trainable(model);
        Parameter[] copies = [.. trained.Select(static parameter => new Parameter(parameter.detach().clone()))];
        Tensor[] gradients = [.. copies.Select(static copy => zeros_like(copy))];
        double elements = copies.Sum(static copy => copy.numel());
        double copySeconds = Best(() =>
        {
            foreach ((Parameter copy, Tensor gradient) in copies.Zip(gradients)) gradient.copy_(copy.detach());
        });
        foreach ((Parameter copy, Tensor gradient) in copies.Zip(gradients)) copy.grad = gradient.zero_();
        double bytes = MeasuresPeaks ? Median(Enumerable.Range(0, StateRepetitions).Select(_ => StateBytes())) : 0;
        using optim.Optimizer optimizer = createOptimizer(copies);
        (double seconds, double orthogonalization) = TimeUpdate(optimizer);
        return new(copySeconds / elements / sizeof(float), seconds / elements, orthogonalization, Math.Max(0, bytes) / elements);

        long StateBytes()
        {
            long before = Memory.InUse;
            using optim.Optimizer measured = createOptimizer(copies);
            FusedOptimizer.Step(measured, [], 1);
            return Memory.InUse - before;
        }
    }

    private (double Elementwise, double Orthogonalization) TimeUpdate(optim.Optimizer optimizer)
    {
        if (optimizer is not Muon muon) return (Best(() => FusedOptimizer.Step(optimizer, [], 1)), 0);
        var timer = new OrthogonalizationTimer();
        double elementwise = double.PositiveInfinity;
        double orthogonalization = double.PositiveInfinity;
        for (int i = 0; i < Repetitions; i++)
        {
            group.Barrier();
            double seconds = Time(() => muon.StepWith(timer, beforeUpdate: null));
            elementwise = Math.Min(elementwise, seconds - timer.Seconds);
            orthogonalization = Math.Min(orthogonalization, timer.UnitSeconds);
        }

        return (elementwise, orthogonalization);
    }

    private double Best(Action run)
    {
        run();
        double best = double.PositiveInfinity;
        for (int i = 0; i < Repetitions; i++)
        {
            group.Barrier();
            best = Math.Min(best, Time(run));
        }

        return best;
    }

    private (Tensor Features, Tensor Labels) Batch(int samples)
    {
        using Tensor indices = arange(samples).remainder(data.Count).to(int64);
        return data.Gather(indices, CPU);
    }

    private LayerMeasurement Average(LayerMeasurement layer)
    {
        double[] numbers = [layer.Forward, layer.Backward, layer.DividedSeconds];
        group.AllReduce(numbers.AsSpan(), ReduceOperation.Average);
        return layer with { Forward = numbers[0], Backward = numbers[1], DividedSeconds = numbers[2] };
    }

    private static LayerProfile Fit(int fewer, LayerMeasurement small, int more, LayerMeasurement large)
    {
        return new LayerProfile
        {
            Name = "",
            Forward = LinearCost.ThroughPositive(fewer, small.Forward, more, large.Forward),
            Backward = LinearCost.ThroughPositive(fewer, small.Backward, more, large.Backward),
            Saved = LinearCost.Through(fewer, small.Saved, more, large.Saved),
            ForwardPeak = LinearCost.ThroughPositive(fewer, small.ForwardPeak, more, large.ForwardPeak),
            BackwardPeak = LinearCost.ThroughPositive(fewer, small.BackwardPeak, more, large.BackwardPeak),
            BackwardChange = LinearCost.Through(fewer, small.BackwardChange, more, large.BackwardChange),
            OutputBytes = (double)large.OutputBytes / more,
            DividedTime = large.Forward == 0 ? 0 : Math.Min(1, large.DividedSeconds / large.Forward),
            DividedBytes = large.Saved <= 0 ? 0 : Math.Min(1, (double)large.DividedBytes / large.Saved),
            Collectives = [.. large.Collectives
                .Select(collective => collective with { BytesPerSample = collective.BytesPerSample / more })],
        };
    }

    private LayerProfile[] Describe(LayerProfile[] profiles, int more)
    {
        double[] balance;
        using (NewDisposeScope())
        {
            balance = ModuleTree.IsLayered(model)
                ? LayerCosts.Estimate([.. layers.Select(static layer => layer.Layer)], Batch(more).Features, inFlight: 1).Costs
                : [1];
        }

        ParameterProfile[][] parameters = LayerParameters.List(model, layers.Select(static layer => layer.Layer), probe);
        return [.. profiles.Select((profile, index) => profile with
        {
            Name = layers[index].Name,
            BalanceCost = balance[index],
            Parameters = parameters[index],
        })];
    }

    private sealed record OptimizerMeasurement(double CopySeconds, double Seconds, double OrthogonalizationSeconds, double Bytes);

    /// <summary>The measured costs of one layer with one number of samples: seconds, and bytes of all samples together.</summary>
    private sealed record LayerMeasurement(
        double Forward, long ForwardPeak, long Saved, long OutputBytes,
        double DividedSeconds, long DividedBytes, IReadOnlyList<TensorCollective> Collectives,
        double Backward = 0, long BackwardPeak = 0, long BackwardChange = 0);
}
