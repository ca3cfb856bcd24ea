using Skein.Collectives.Primitives;
using Skein.Core.Memory;
using Skein.Core.Units;
using Skein.Jobs.Workers;
using Skein.Training.LibTorch;
using Skein.Training.Planning;
using Skein.Training.Strategies.Auto;
using Skein.Workloads.Language;

namespace Skein.Jobs.Planning;

/// <summary>The plans for a job: the possible ones with their predictions, best first, and the impossible ones with the reason.</summary>
/// <param name="Ranked">
/// The predictions. They are in the order of <see cref="Planner.Order"/>, but plans that cannot run the job's optimizer come later.
/// </param>
/// <param name="Impossible">The plans that the model or batch size rules out.</param>
internal sealed record JobPlans(IReadOnlyList<PlanPrediction> Ranked, IReadOnlyList<ImpossiblePlan> Impossible)
{
    /// <summary>The gain of <c>--strategy auto</c> over data parallel; null unless that is bound by a given network.</summary>
    internal AutoForecast? Auto { get; init; }
}

/// <summary>A plan's predicted costs beside the measured ones.</summary>
/// <param name="Steps">The number of steps that were run.</param>
/// <param name="PredictedStepSeconds">The predicted step time.</param>
/// <param name="StepSeconds">The measured median step time.</param>
/// <param name="PredictedMemoryBytes">The predicted peak memory of a worker.</param>
/// <param name="MemoryBytes">The measured peak memory of the largest worker.</param>
internal sealed record PlanCheck(int Steps, double PredictedStepSeconds, double StepSeconds, long PredictedMemoryBytes, long MemoryBytes);

/// <summary>Measures a job's model and this machine, and ranks the ways to parallelize the job, as <c>skein plan</c> does.</summary>
/// <remarks>
/// <para>
/// Plans for CPUs assume float32 on processors as fast as this one. One process times a narrow copy of two of a transformer's blocks, and
/// scales the result. Plans for GPUs have the times of <see cref="GpuRoofline"/>. No plan has offloading, sequence parallelism or
/// compression. The memory assumes the longest text in every batch, and the default pipeline split. A model that is neither a
/// <c>Sequential</c> nor an <c>ILayeredModel</c> gets no pipeline plans.
/// </para>
/// <para>
/// Without <c>--bandwidth</c>, hosts are linked at 1 Gbit/s. Data counts as a sample of a corpus if <c>--tokens</c> exceeds 100 epochs of
/// it, and the steps are then those of a corpus of that size.
/// </para>
/// <para>
/// If no plan fits, <c>skein plan</c> warns, or exits with 1 if <c>--memory</c> was given. Its JSON has the command of every plan.
/// <c>training_plan</c> is the plan of <c>skein train</c> with the same options.
/// </para>
/// </remarks>
internal sealed class JobPlanner
{
    // The first steps compile code and touch memory for the first time.
    private const int WarmUpSteps = 2;
    private const int UsualMachines = 8;

    // A plan does not load a built-in workload's data, so it does not know the length of the fit.
    private const int UsualSteps = 2000;

    // Even a small machine runs so many workers, to try a strategy.
    private const int FewestLocalWorkers = 4;

    private readonly PreparedJob options;

    /// <summary>Validates a job. It names the workload, model, batch size, optimizer and number of workers, but no strategy.</summary>
    /// <exception cref="UsageException">The specification is invalid.</exception>
    public JobPlanner(JobSpec spec)
    {
        if (AutoWorkers.AreAskedBy(spec)) spec = spec with { Workers = AutoWorkers.Place(spec).Workers, AutoWorkers = false };
        int workers = (int)JobBoundary.OfSpec.Run(_ => Usage.AtLeast("--workers", spec.Workers ?? 1, 1));
        options = JobBoundary.OfSpec.Run(_ => JobResolver.PrepareData(JobResolver.Validate(spec, worldSize: 1)));
        Spec = spec with
        {
            Workload = spec.Workload ?? WorkloadChoice.Default,
            Model = options.Model,
            BatchSize = options.NetworkPlan?.BatchSize,
            Workers = workers,
            RunDirectory = null,
            Resolved = options.Resolved.Format(),
        };
    }

    /// <summary>The job, with its workload, model, batch size, number of workers and resolved values filled in.</summary>
    public JobSpec Spec { get; }

    /// <summary>How the network will train on its workers under the default strategy; null for another kind of model.</summary>
    public TrainingPlan? TrainingPlan => options.NetworkPlan is null ? null : ExtendToCorpus(Recipes.DataParallel.Plan);

    /// <summary>The network of an office, for a cluster whose own is not given.</summary>
    internal static NetworkEmulation UsualLink { get; } = new(1e9 / 8, TimeSpan.FromMilliseconds(0.2));

    /// <summary>Whether this machine has too few cores for the workers, so that they are planned as separate hosts.</summary>
    internal bool ExceedsMachine => Spec.Workers > Math.Max(FewestLocalWorkers, Environment.ProcessorCount);

    /// <summary>Whether the workers have GPUs, whose times are modelled.</summary>
    internal bool IsOnGpu => options.Device != "cpu";

    /// <inheritdoc cref="LayoutSearch.MayRecompute"/>
    internal bool MayRecompute => LayoutSearch.MayRecompute(options);

    /// <summary>The backend of several GPUs, or null. A command must name it, because NCCL is no default between hosts.</summary>
    internal string? Backend => Recipes.DataParallel.GpuBackend?.Value;

    /// <summary>The recipes of a network's layouts.</summary>
    internal PlannedRecipes Recipes => field ??= new(options, Spec.Workers!.Value);

    /// <summary>Whether the model is a network, for which <see cref="RankAsync"/> compares the strategies.</summary>
    public bool HasStrategies => options.Task.Traits.Strategies is null;

    /// <summary>Whether the job reads a table, for which <see cref="PredictMachinesAsync"/> compares numbers of machines.</summary>
    public bool PredictsMachines => options.Task.Traits.Options.Contains(FitWorkerSettings.Option);

    /// <summary>The job to train, before any strategy. A default batch size stays a default.</summary>
    internal JobSpec Planned => Spec with
    {
        BatchSize = options.Spec.BatchSize,
        Workers = Spec.Workers == 1 ? null : Spec.Workers,
    };

    /// <summary>Whether the memory follows from a pretrained model's configuration, for any precision, adapters and device.</summary>
    internal bool EstimatesMemory => options.Network?.EstimateMemory is not null;

    /// <summary>The number of steps of a language model's fit on the user's data; null for other jobs.</summary>
    public long? Steps => options.Network?.Size.TestSamples is null ? null : ExtendToCorpus(options.Plan).Steps;

    /// <summary>Whether the data cannot fill a batch, and is not a sample of a corpus. Predictions assume full batches.</summary>
    internal bool HasPartialBatches => options.Size is { Samples: > 0, IsSample: false } && options.Size.Samples < options.Plan.BatchSize;

    /// <summary>Returns the seconds that a plan takes for the <see cref="Steps"/> and the test loss; null if they are unknown.</summary>
    public double? PredictSeconds(PlanPrediction prediction)
    {
        // The test split is scored before and after training, and a forward pass costs a third of a step.
        TrainingPlan training = Recipes.Find(prediction.Plan).Plan;
        double? scoringSteps = 2.0 / 3 * options.Network?.Size.TestSamples / training.BatchSize;
        return (ExtendToCorpus(training).Steps + scoringSteps) * prediction.StepSeconds;
    }

    /// <summary>
    /// Predicts the duration of the whole job on 1, 2, 4 and 8 machines like this one, on further powers of two below its number of
    /// workers, and on that number. It prepares the data twice, and trains for about ten seconds.
    /// </summary>
    /// <param name="runner">Starts the trial run.</param>
    /// <param name="link">The network between the machines.</param>
    /// <param name="cancellationToken">Stops the trial.</param>
    /// <exception cref="UsageException">The job does not read a table, or its fit cannot be timed.</exception>
    /// <exception cref="InvalidOperationException">The trial run failed.</exception>
    public async Task<IReadOnlyList<MachinePlan>> PredictMachinesAsync(
        JobRunner runner, NetworkEmulation link, CancellationToken cancellationToken = default)
    {
        if (!PredictsMachines) throw new UsageException($"{Spec.Workload} is not a table, so only its step time can be predicted");
        JobHost.Enter(runner.Host);
        await runner.InstallLibTorch();
        int workers = Spec.Workers!.Value;
        SortedSet<int> machines = [workers];
        for (long count = 1; count <= Math.Max(workers, UsualMachines); count *= 2) machines.Add((int)count);
        return await ScalingPlanner.PredictAsync(options, runner, [.. machines], link, cancellationToken);
    }

    /// <summary>Measures the model and the workers' communication in other processes, and predicts the costs of every plan.</summary>
    /// <param name="runner">Starts the processes.</param>
    /// <param name="memoryBytes">The memory limit per worker.</param>
    /// <param name="hosts">The number of hosts, which divides that of the workers. Their CPUs are like this machine's.</param>
    /// <param name="link">The network between several hosts; null for 1 Gbit/s.</param>
    /// <exception cref="UsageException">The model is not a network.</exception>
    /// <exception cref="InvalidOperationException">A measurement failed, or no plan is possible.</exception>
    public async Task<JobPlans> RankAsync(JobRunner runner, long memoryBytes, int hosts, NetworkEmulation? link)
    {
        if (!HasStrategies)
        {
            throw new UsageException($"--model {options.Model} has only one way to use several workers: pass --workers to skein train");
        }

        JobHost.Enter(runner.Host);
        int perHost = Spec.Workers!.Value / hosts;
        await runner.InstallLibTorch();
        ModelProfile profile = await ProfileAsync(runner, perHost);
        double gpuRate = HasNvLink(memoryBytes) ? GpuRoofline.NvLinkRate : GpuRoofline.PcieRate;
        CollectiveCosts withinHost = IsOnGpu
            ? CollectiveCosts.OfLink(gpuRate, GpuRoofline.LinkLatency)
            : await Measurements.CollectivesAsync(runner, perHost, sizeof(float) * profile.ParameterCount);
        if (hosts == 1) return Rank(profile, withinHost, memoryBytes);

        link ??= UsualLink;
        // An Ethernet frame with 1,448 bytes of a TCP stream occupies the link for 1,538.
        const double PayloadShare = 1448.0 / 1538;
        var collectives = CollectiveCosts.OfCluster(withinHost, perHost, PayloadShare * link.BytesPerSecond, link.Latency.TotalSeconds);
        JobPlans plans = Rank(profile, collectives, memoryBytes);
        return plans with { Auto = PredictAuto(profile, plans, link, memoryBytes) };
    }

    /// <summary>Returns whether the plans assume NVLink between a host's GPUs of this size.</summary>
    internal bool HasNvLink(long memoryBytes) => Backend == BackendSettings.Nccl && memoryBytes >= GpuRoofline.MinNvLinkBytes;

    /// <summary>Names the changes that would let one of the plans fit. These are too large, and the smallest comes first.</summary>
    public string AdviseSaving(IReadOnlyList<PlanPrediction> ranked, long memoryBytes)
    {
        ParallelPlan smallest = ranked[0].Plan;
        bool hasOneSampleInPass = smallest.MicroBatches >= smallest.CountShare(Recipes.Find(smallest).Plan.BatchSize);
        string advice = "use more workers" + (hasOneSampleInPass ? " or a smaller model" : ", a smaller model or a smaller --batch-size");
        int? context = ranked.Max(one => LayoutSearch.FindContext(Recipes.Find(one.Plan), one.Plan, memoryBytes));
        return context is null ? advice : $"pass --context {context}, which cuts longer samples, or {advice}";
    }

    /// <summary>Returns the job that trains with a plan.</summary>
    public JobSpec Apply(ParallelPlan plan)
    {
        bool splitsOtherwise = Spec.GradientAccumulation is not null || Recipes.DataParallel.NetworkPlan?.GradientAccumulation > 1;
        bool namesAccumulation = plan.Schedule is null && (plan.MicroBatches > 1 || splitsOtherwise);
        JobSpec job = Planned with
        {
            GradientAccumulation = namesAccumulation ? plan.MicroBatches : null,
            ActivationCheckpointing = plan.Recomputes,
        };
        if (plan.Mesh.WorldSize == 1) return job with { Workers = null };
        string strategy = (plan.Data > 1, plan.Stages > 1, plan.Tensor > 1) switch
        {
            (true, false, false) => plan.Zero is null ? DataParallelTraining.Ddp : MeshTraining.Sharded,
            (false, true, false) => MeshTraining.Pipeline,
            (false, false, true) => MeshTraining.Tensor,
            _ => MeshTraining.Mesh,
        };
        return job with
        {
            Workers = plan.Mesh.WorldSize,
            Resolved = Recipes.FormatResolved(plan),
            Strategy = strategy,
            Backend = Backend,
            Mesh = strategy == MeshTraining.Mesh ? plan.Mesh.ToString() : null,
            Zero = (int?)plan.Zero,
            Schedule = plan.Schedule?.ToString(),
            MicroBatches = plan.Schedule is null ? null : plan.MicroBatches,
        };
    }

    /// <summary>Trains with a plan for <paramref name="steps"/> steps, 4 or more, in a temporary directory, and measures them.</summary>
    /// <exception cref="UsageException">This machine cannot hold all workers.</exception>
    /// <exception cref="InvalidOperationException">The trial run failed.</exception>
    public async Task<PlanCheck> CheckAsync(
        JobRunner runner, PlanPrediction prediction, int steps, CancellationToken cancellationToken = default)
    {
        double bytes = prediction.Plan.Mesh.WorldSize * prediction.MemoryBytes;
        if (bytes > HostMemory.Limit)
        {
            throw new UsageException(
                $"--check runs all workers on this machine, which has {Quantity.FormatBytes(HostMemory.Limit)}, but they need "
                + $"{Quantity.FormatBytes(bytes)}: remove it, or lower --workers or --memory");
        }

        using var directory = new TemporaryDirectory("skein-plan-");
        // Enough epochs for the steps, however few samples there are.
        JobSpec trial = Apply(prediction.Plan) with { Epochs = steps, Tokens = null, MaxSteps = steps, RunDirectory = directory.FullPath };
        // So many epochs must not select another recipe than the planned one.
        bool usesMuon = options.Plan.Optimizer == OptimizerChoice.MuonName && prediction.Plan.Tensor == 1;
        if (usesMuon) trial = trial with { Optimizer = options.Plan.Optimizer };
        JobResult result = await runner.RunIsolatedAsync(trial, null, cancellationToken);
        if (result.Summary is not { } summary)
        {
            throw new InvalidOperationException($"the trial run of the best plan failed: {result.Failure ?? "it was interrupted"}");
        }

        IReadOnlyList<StepLine> lines = RunReader.ReadSteps(directory.PathOf(RunFiles.Metrics));
        double[] durations = [.. lines.Skip(WarmUpSteps).DefaultIfEmpty(lines[^1]).Select(static line => line.StepSeconds).Order()];
        return new PlanCheck(
            steps, prediction.StepSeconds, durations[durations.Length / 2], (long)prediction.MemoryBytes, summary.PeakRssBytes);
    }

    /// <summary>Profiles the model, in a process that <see cref="RankAsync"/> has started.</summary>
    public Task ProfileAsRankAsync() => PlanWorker.RunAsync(options, Spec.Workers!.Value);

    /// <summary>Returns the <see cref="TrainingPlan"/> with its steps, for which a named workload must load its data.</summary>
    internal async Task<TrainingPlan?> CompleteTrainingPlanAsync()
    {
        if (TrainingPlan is not { Steps: null }) return TrainingPlan;
        NativeLibTorch.Load();
        ValidatedJob asked = JobResolver.Validate(options.Spec, Recipes.DataParallel.WorldSize);
        PreparedJob prepared = MicroBatchChoice.FitToHost(JobResolver.PrepareData(asked));
        PreparedJob loaded = await WorkerData.LoadAsync(prepared, CancellationToken.None);
        using TaskData data = loaded.Data;
        return loaded.Plan;
    }

    /// <summary>Ranks the plans from their measured costs.</summary>
    /// <exception cref="InvalidOperationException">No plan is possible.</exception>
    internal JobPlans Rank(ModelProfile profile, CollectiveCosts collectives, long memoryBytes)
    {
        int workers = Spec.Workers!.Value;
        JobPlans others = new LayoutSearch(options, profile, collectives, memoryBytes).Rank(workers, static plan => plan.Tensor == 1);
        JobPlans tensor = Recipes.Tensor is { } job
            ? new LayoutSearch(job, profile, collectives, memoryBytes).Rank(workers, static plan => plan.Tensor > 1)
            : new([], workers == 1 ? [] : [new(new(new(tensor: workers)), Recipes.WhyNotTensor!)]);

        // A faster step does not make up for a recipe that learns less from it.
        IEnumerable<PlanPrediction> ranked = Planner.Order([.. others.Ranked, .. tensor.Ranked], memoryBytes)
            .OrderBy(one => one.MemoryBytes > memoryBytes || Recipes.CostsRecipe(one.Plan))
            .ThenBy(one => one.MemoryBytes > LayoutSearch.CountSafeBytes(options, memoryBytes));
        var plans = new JobPlans([.. ranked], [.. others.Impossible, .. tensor.Impossible]);
        if (plans.Ranked.Count > 0) return plans;
        throw new InvalidOperationException(
            $"no parallelization plan is possible with {workers} workers: "
            + $"{string.Join("; ", plans.Impossible.Select(static entry => $"{entry.Plan.Mesh}: {entry.Reason}"))}");
    }

    private async Task<ModelProfile> ProfileAsync(JobRunner runner, int localWorkers)
    {
        if (IsOnGpu) return JobProfile.ModelGpu(options);
        double processBytes = Measurements.EstimateProfiler(Recipes.DataParallel);
        ModelProfile measured = await Measurements.ProfileAsync(runner, Planned, localWorkers, processBytes);
        return JobProfile.Adapt(measured, options);
    }

    // Each epoch ends with a partial batch, so a sample takes more steps for a budget of tokens than its corpus would.
    private TrainingPlan ExtendToCorpus(TrainingPlan plan)
    {
        if (options.Size is not { IsSample: true, Budget: { } samples }) return plan;
        long steps = plan.CountBatches(samples);
        return steps < plan.Steps ? plan.WithSteps(steps, "for a corpus of --tokens, of which this data is a sample") : plan;
    }

    private AutoForecast? PredictAuto(ModelProfile profile, JobPlans plans, NetworkEmulation link, long memoryBytes)
    {
        ParallelPlan? replicated = plans.Ranked.Where(one => one.MemoryBytes <= memoryBytes).Select(static one => one.Plan)
            .FirstOrDefault(static plan => plan is { Data: > 1, Stages: 1, Tensor: 1, Zero: null });
        if (replicated is null) return null;
        var speed = new LinkSpeed(link.Latency.TotalSeconds, link.BytesPerSecond);
        double floor = Planner.Predict(profile, CollectiveCosts.OfLink(double.MaxValue, 0), replicated, options.Plan.BatchSize).StepSeconds;
        var costs = new SyncCosts(replicated.Data, sizeof(float) * profile.ParameterCount, speed, floor);
        return AutoForecast.Predict(options, costs, UsualSteps, floor * costs.PredictSlowdown(SyncMethod.Exact));
    }
}
