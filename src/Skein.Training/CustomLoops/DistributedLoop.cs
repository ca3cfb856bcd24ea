using System.Runtime.CompilerServices;
using Skein.Training.CustomLoops;
using TorchSharp.Modules;
using static TorchSharp.torch;
using LRScheduler = TorchSharp.torch.optim.lr_scheduler.LRScheduler;

namespace Skein.Training;

/// <summary>
/// Distributes an existing TorchSharp training loop. The program keeps its model, its loader, its loops and its own
/// <c>zero_grad</c>, <c>backward</c> and <c>step</c>. It then runs alone, on many ranks, with local SGD, with checkpoints or elastically,
/// as the options of <c>skein launch</c> say. Not thread-safe.
/// </summary>
/// <example>
/// <code>
/// using var loop = new DistributedLoop(model, optimizer, scheduler);
/// foreach (int epoch in loop.Epochs(10))
/// {
///     foreach (var batch in loop.Batches(loader))
///     {
///         Tensor loss = nn.functional.mse_loss(model.call(batch[0]), batch[1]);
///         optimizer.zero_grad();
///         loss.backward();
///         optimizer.step();
///     }
///     scheduler.step();
/// }
/// loop.Save("model.bin");
/// </code>
/// </example>
/// <remarks>
/// When <c>loss.backward()</c> returns, every rank holds the gradient of the whole batch, as under PyTorch's DDP. The loss must be a mean
/// over this rank's samples. Pass any other loss through <see cref="Sum(Tensor)"/> or <see cref="Mean(Tensor, double?)"/>, or compute it
/// over the rows of <see cref="Gather(Tensor)"/>. Sharding and float16 need <see cref="Step"/> in place of the three lines.
/// <para>
/// When the program's first <c>foreach</c> over this object starts, all ranks get the weights of rank 0, or those of a checkpoint.
/// Checkpoints are saved between iterations. If they are on, Ctrl-C and SIGTERM save one and throw <see cref="TrainingCanceledException"/>,
/// which ends the process with 130 or 75 unless the program catches it.
/// </para>
/// <para>
/// Each iteration seeds LibTorch's generator from the program's <c>manual_seed</c> and the position. The ranks draw the same numbers until
/// they have their parts of a batch, and then different ones.
/// </para>
/// <para>
/// When an elastic job loses a rank, the rest of the iteration has no effect: steps change nothing, metrics are estimates from this rank's
/// samples, and <see cref="IsMain"/> is false. The loops then go back to the last state that has survived, and repeat the iterations since.
/// If the program has left its outermost loop meanwhile, the process ends, and resumes when the launcher has started it again.
/// </para>
/// </remarks>
public sealed class DistributedLoop : IDisposable
{
    // This rank's connection to the job, with the models and the position in the program's loops.
    private readonly LoopJob job;

    // Makes all ranks run the same collectives in the same order.
    private readonly LoopNegotiator negotiator;

    // These implement the public methods: Step and its loss, the loops, the splitting of batches, and the metrics and saved models.
    private readonly LoopSteps steps;
    private readonly RoundLosses losses;
    private readonly LoopIterations iterations;
    private readonly LoopBatches batches;
    private readonly LoopResults results;
    private readonly LoopSaves saves;

    /// <summary>Joins the launcher's job, or else runs alone. The caller keeps ownership of the arguments.</summary>
    /// <param name="model">The model, on the CPU or on a CUDA device. If it is on GPU 0, it moves to this rank's GPU.</param>
    /// <param name="optimizer">An optimizer over the model's parameters.</param>
    /// <param name="scheduler">The optimizer's scheduler, which the program steps itself, and the loop saves; or null.</param>
    /// <param name="options">Settings that replace the launcher's, as for <c>torchrun</c> or <c>mpirun</c>; or null.</param>
    /// <exception cref="NotSupportedException">The strategy cannot serve a custom loop, or the model is on another device.</exception>
    public DistributedLoop(
        nn.Module model, optim.Optimizer optimizer, LRScheduler? scheduler = null, DistributedLoopOptions? options = null)
    {
        ArgumentNullException.ThrowIfNull(model);
        ArgumentNullException.ThrowIfNull(optimizer);
        job = new LoopJob(options ?? new DistributedLoopOptions());
        negotiator = new LoopNegotiator(job);
        // The recovery returns to a restored state's position.
        var recovery = new LoopRecovery(job, negotiator);
        steps = new LoopSteps(job, negotiator, recovery);
        job.Steps = steps;
        job.Backward = new ProgramBackward(job, negotiator);
        job.Updates = new ProgramUpdates(job, negotiator, steps);
        losses = new RoundLosses(job, negotiator);
        results = new LoopResults(job, negotiator, recovery);
        saves = new LoopSaves(job, negotiator, recovery);
        // If only other ranks call an operation, such as Step or Mean, this rank "shadows" it: it joins the collectives without data.
        negotiator.ShadowOperation = steps.ShadowOperation;
        negotiator.ShadowOperation += losses.ShadowOperation;
        negotiator.ShadowOperation += results.ShadowOperation;
        negotiator.ShadowOperation += saves.ShadowOperation;
        negotiator.JoinCommittedStep = steps.JoinCommittedStep;
        iterations = new LoopIterations(job, negotiator, recovery, steps, results);
        batches = new LoopBatches(job, negotiator, recovery, iterations, results);
        job.Models.BatchNorm = new LoopBatchNorm(job, negotiator);
        Add(model, optimizer, scheduler);
        job.Join();
    }

    /// <summary>Whether this is the one rank that should print and write files. Under <c>skein launch --check</c>, none is.</summary>
    public bool IsMain => job.IsMain && negotiator.PendingBreak is null;

    /// <summary>This process's rank, from 0. It may change in an elastic job.</summary>
    public int Rank => job.Group.Rank;

    /// <summary>The number of ranks. It may change in an elastic job.</summary>
    public int WorldSize => job.Group.WorldSize;

    /// <summary>
    /// The program's own state, such as a best loss, a counter or an EMA model. Register it before the first loop, and it is saved and
    /// restored with the model.
    /// </summary>
    public ExtraState ExtraState => job.Extra;

    /// <inheritdoc cref="ResultChecks.Program"/>
    internal ProgramResults Program
    {
        get => results.Checks.Program;
        set => results.Checks.Program = value;
    }

    /// <summary>Adds another model, such as a GAN's discriminator, or another optimizer of a model. All are saved together.</summary>
    /// <param name="model">The model.</param>
    /// <param name="optimizer">An optimizer over the model's parameters.</param>
    /// <param name="scheduler">The optimizer's scheduler, or null.</param>
    /// <exception cref="InvalidOperationException">Training has begun.</exception>
    /// <exception cref="ArgumentException">The loop has the optimizer already, or a parameter belongs to another of its models.</exception>
    public void Add(nn.Module model, optim.Optimizer optimizer, LRScheduler? scheduler = null)
    {
        ArgumentNullException.ThrowIfNull(model);
        ArgumentNullException.ThrowIfNull(optimizer);
        job.Models.Add(model, optimizer, scheduler);
    }

    /// <summary>
    /// Enumerates the epochs from 0 to <paramref name="count"/> - 1. A resumed job starts where it stopped. If any rank leaves this or
    /// another loop with <c>break</c>, all ranks leave it.
    /// </summary>
    /// <param name="count">The number of epochs, 0 or more.</param>
    public IEnumerable<int> Epochs(int count)
    {
        ArgumentOutOfRangeException.ThrowIfNegative(count);
        return iterations.Run(LoopKind.Epochs, () => job.Site?.CreateRounds(count) ?? new CountedSource(count));
    }

    /// <summary>
    /// Enumerates the steps from 0 to <paramref name="count"/> - 1, for a loop that draws its own batches with <see cref="Batch"/>. A
    /// resumed job starts where it stopped.
    /// </summary>
    /// <param name="count">The number of steps, 0 or more.</param>
    public IEnumerable<int> Steps(int count)
    {
        ArgumentOutOfRangeException.ThrowIfNegative(count);
        return iterations.Run(LoopKind.Steps, () => new CountedSource(count));
    }

    /// <summary>
    /// Enumerates this rank's part of each of a loader's batches, for training or evaluation, and loads only those samples. A resumed job
    /// starts at the batch where it stopped.
    /// </summary>
    /// <param name="loader">
    /// The same on every rank. Its batch size is global. If it shuffles, the order follows its seed, or else <c>manual_seed</c>, and
    /// changes with every pass that trains.
    /// </param>
    /// <param name="caller">The calling member, which the compiler fills in.</param>
    /// <param name="line">The calling line, which the compiler fills in. With the member, it tells the program's loops apart.</param>
    /// <remarks>
    /// If a batch has fewer samples than there are ranks, the others get one sample that has no weight, or skip it. Every rank gets the
    /// whole batches of an evaluation whose results reach none of <c>Mean</c>, <c>Sum</c> and <c>Gather</c>, unless the program reads
    /// <see cref="Rank"/>.
    /// </remarks>
    /// <exception cref="InvalidOperationException">The ranks' loaders differ in their samples or batch size.</exception>
    /// <exception cref="InvalidDataException">The ranks' data sets have different values.</exception>
    /// <exception cref="NotSupportedException">The loader's sampler is endless, or draws samples from a generator of its own.</exception>
    public IEnumerable<TBatch> Batches<TSample, TBatch>(
        DataLoader<TSample, TBatch> loader, [CallerMemberName] string caller = "", [CallerLineNumber] int line = 0)
    {
        ArgumentNullException.ThrowIfNull(loader);
        return batches.Enumerate(loader, new LoopCall(caller, line));
    }

    /// <summary>Enumerates this rank's part of each batch of any other sequence. Every rank reads the whole batches.</summary>
    /// <param name="source">
    /// The global batches, of the types that <see cref="Batch"/> takes, and the same on every rank. If they come from a loader that
    /// shuffles, as in <c>loader.Select(Augment)</c>, its order follows its seed, or else <c>manual_seed</c>.
    /// </param>
    /// <param name="dimension">The tensors' batch dimension; null for 0, with a note if their shapes would also allow 1.</param>
    /// <param name="caller">The calling member, which the compiler fills in.</param>
    /// <param name="line">The calling line, which the compiler fills in. With the member, it tells the program's loops apart.</param>
    /// <inheritdoc cref="Batch" path="/exception"/>
    public IEnumerable<TBatch> Batches<TBatch>(
        IEnumerable<TBatch> source, int? dimension = null, [CallerMemberName] string caller = "", [CallerLineNumber] int line = 0)
    {
        ArgumentNullException.ThrowIfNull(source);
        return batches.Enumerate(source, dimension, new LoopCall(caller, line));
    }

    /// <summary>Draws a global batch, with the same random numbers on every rank, and returns this rank's part of it.</summary>
    /// <param name="draw">Returns a tensor, an array or list of samples, or a tuple, record, list or dictionary of those.</param>
    /// <param name="dimension">The tensors' batch dimension; null for 0, with a note if their shapes would also allow 1.</param>
    /// <exception cref="ArgumentException">The batch has another type, or its tensors differ in their number of samples.</exception>
    /// <exception cref="InvalidDataException">The ranks have different batches.</exception>
    public TBatch Batch<TBatch>(Func<TBatch> draw, int? dimension = null)
    {
        ArgumentNullException.ThrowIfNull(draw);
        return batches.Draw(draw, dimension);
    }

    /// <summary>
    /// Adds the gradient of a micro-batch's loss to those of the next <see cref="Step"/>, without reducing it over the ranks yet. As in one
    /// process, the gradients are summed.
    /// </summary>
    /// <param name="loss">The mean loss over this rank's samples.</param>
    /// <param name="weight">The number of terms in that mean, such as tokens, 0 or more; null for the number of samples.</param>
    public void Backward(Tensor loss, double? weight = null)
    {
        ArgumentNullException.ThrowIfNull(loss);
        steps.Backward(loss, weight);
    }

    /// <summary>
    /// Replaces the program's <c>zero_grad</c>, <c>backward</c> and <c>step</c>, and also works with sharding and float16. It runs the
    /// backward pass, averages the gradients over the ranks, clips them, updates the parameters and clears the gradients. If a rank skips
    /// the call, the step is that of the other ranks' samples. Under local SGD, a loop that calls <see cref="Backward"/> must not skip it.
    /// </summary>
    /// <param name="loss">The mean loss over this rank's samples; null to apply only the gradients of <see cref="Backward"/>.</param>
    /// <param name="maxNorm">The norm to clip each optimizer's gradient to, like <c>clip_grad_norm_</c>, above 0; or null.</param>
    /// <param name="optimizer">
    /// The optimizer to step; null for all of them. The loss's gradients for another optimizer are discarded, unless that optimizer's
    /// <c>Step</c> follows without a loss.
    /// </param>
    /// <param name="weight">The number of terms in the mean, such as tokens, 0 or more; null for the number of samples.</param>
    /// <returns>
    /// The mean loss over the global batch, the same on every rank. Under local SGD, it is the mean over all ranks' steps of the last
    /// round, and changes when a round ends or a loop begins.
    /// </returns>
    /// <exception cref="ArgumentException">The optimizer is not one of the loop's.</exception>
    /// <exception cref="InvalidOperationException">The ranks are in different steps, or the model has become NaN or infinite.</exception>
    public float Step(Tensor? loss = null, double? maxNorm = null, optim.Optimizer? optimizer = null, double? weight = null)
    {
        if (maxNorm <= 0 || maxNorm is double.NaN) throw new ArgumentOutOfRangeException(nameof(maxNorm), maxNorm, "it must be above 0");
        int index = optimizer is null ? LoopModels.AllOptimizers : job.Models.IndexOf(optimizer);
        float meanLoss = losses.Run(() => steps.Step(loss, maxNorm, index, weight), index, weight);
        results.Decisions.CaptureIfBreaking();
        return meanLoss;
    }

    /// <summary>
    /// Returns the mean of a value over the ranks, each weighted by its samples: those of the current batch or, after a loop over
    /// <c>Batches</c>, those of the whole pass, unless the value is that of its last batch. Call it on every rank.
    /// </summary>
    /// <param name="value">A mean over this rank's samples, such as a loss or an accuracy.</param>
    public double Mean(double value) => results.Mean(value);

    /// <summary>
    /// Returns the weighted mean of a tensor over the ranks, with a gradient if the tensor has one. So
    /// <c>loss = loop.Mean(loss, weight: tokens)</c> turns a mean over this rank's tokens into the loss of the whole batch. Call it on
    /// every rank.
    /// </summary>
    /// <param name="value">A mean over this rank's terms, with one element. It may be NaN if the weight is 0.</param>
    /// <param name="weight">The number of those terms, such as tokens or the sum of a mask, 0 or more; null for the samples.</param>
    /// <returns>A tensor of the same shape and on the same device. It is NaN if all weights are 0.</returns>
    /// <remarks>
    /// With batch norm or ZeRO stage 3, a rank with weight 0 runs its backward pass too. A division by 0 in the program would then make the
    /// gradients NaN, so divide by <c>mask.sum().clamp_min(1)</c>. A loss with <c>ignore_index</c> needs no such change.
    /// </remarks>
    /// <exception cref="ArgumentException">The tensor does not have one element, or the weight is negative or not finite.</exception>
    public Tensor Mean(Tensor value, double? weight = null)
    {
        CheckIsScalar(value, "mean");
        LoopStepChecks.CheckArguments(loss: null, weight);
        return results.Reduce(value, weight, isSum: false);
    }

    /// <summary>Returns the sum of a value over the ranks. Call it on every rank.</summary>
    /// <param name="value">A sum over this rank's samples, such as the number of correct predictions.</param>
    public double Sum(double value) => results.Sum(value);

    /// <summary>
    /// Returns the sum of a tensor over the ranks, with a gradient if the tensor has one. So <c>loss = loop.Sum(loss)</c> turns a sum over
    /// this rank's samples into the loss of the whole batch. Call it on every rank.
    /// </summary>
    /// <param name="value">A sum over this rank's samples, with one element.</param>
    /// <returns>A tensor of the same shape and on the same device.</returns>
    /// <exception cref="ArgumentException">The tensor does not have one element.</exception>
    public Tensor Sum(Tensor value)
    {
        CheckIsScalar(value, "sum");
        return results.Reduce(value, weight: null, isSum: true);
    }

    /// <summary>
    /// Returns the rows of all ranks in the data's order, with a gradient if they have one. A loss over gathered outputs and labels, such
    /// as a Dice or contrastive loss, thus trains as in one process. Call it on every rank.
    /// </summary>
    /// <param name="rows">
    /// This rank's rows, [n, …], of the current batch or of a whole pass over <c>Batches</c>. The other dimensions must be the same on
    /// every rank. The rows of a pass must be the same number for each sample, or else they are returned in rank order.
    /// </param>
    /// <remarks>If the loss depends on the result, no rank may skip the backward pass.</remarks>
    /// <exception cref="InvalidOperationException">The ranks' rows differ in size.</exception>
    public Tensor Gather(Tensor rows) => Gather(rows, gradient: true);

    /// <summary>Like <see cref="Gather(Tensor)"/>, but can leave out the gradient.</summary>
    /// <param name="rows">This rank's rows.</param>
    /// <param name="gradient">Whether a gradient flows back to rows that have one.</param>
    /// <inheritdoc cref="Gather(Tensor)" path="/exception"/>
    public Tensor Gather(Tensor rows, bool gradient)
    {
        ArgumentNullException.ThrowIfNull(rows);
        if (rows.dim() == 0) throw new ArgumentException($"a scalar has no rows: use {nameof(Mean)} or {nameof(Sum)}", nameof(rows));
        return results.Gather(rows, gradient);
    }

    /// <summary>
    /// Records a metric in the run directory's <c>metrics.jsonl</c>, for the dashboard and TensorBoard, which show the main rank's value.
    /// It belongs to the current iteration's step or, after an epoch's training, to its last step. A step keeps each name's latest value.
    /// </summary>
    /// <remarks>
    /// The loop does not see the loss of the program's own <c>backward()</c>. To record it as the step's loss, call
    /// <c>loop.Log("loss", loss.ToDouble())</c> after that line, inside the batch's iteration.
    /// </remarks>
    /// <param name="name">The metric's name, of at most 128 characters. Any other built-in name gets the prefix <c>custom_</c>.</param>
    /// <param name="value">The value, which is not combined over the ranks: use <c>Mean</c> or <c>Sum</c> for that.</param>
    /// <exception cref="ArgumentException">The name is empty or too long, or has a control character.</exception>
    /// <exception cref="InvalidOperationException">The step already has 256 metrics.</exception>
    public void Log(string name, double value)
    {
        // Code that a recovery repeats, or that a resumed program only passes through, has no valid metrics.
        if (job.IsRecovering || job.Position.IsFastForwarding) return;
        bool isLossOfStep = name == "loss" && job.Updates.AreUsed && job.Position.BatchSizes is not null;
        if (isLossOfStep) job.Updates.Loss = value;
        else job.Metrics.Set(name, value);
    }

    /// <summary>
    /// Logs an epoch's validation loss as <c>validation_loss</c>. A site of a federation also <b>sends it to the coordinator</b>, which
    /// pools the sites' losses, keeps the best model and stops early. Call it once in each epoch, after the training.
    /// </summary>
    /// <param name="loss">The mean over all ranks' validation samples. Lower is better, so pass an error rate for an accuracy.</param>
    /// <param name="samples">The number of those samples, 1 or more, by which a federation weights this site.</param>
    /// <returns>
    /// <paramref name="loss"/>, or at a site the mean over all sites. If a round has several epochs, that mean changes only in the last
    /// one, and is infinite before the first round has ended.
    /// </returns>
    /// <remarks>A site refuses the call in a run with differential privacy, whose epsilon would not cover the loss.</remarks>
    public double ReportValidation(double loss, long samples)
    {
        ArgumentOutOfRangeException.ThrowIfNegativeOrZero(samples);
        Log("validation_loss", loss);
        return job.Site?.PoolLoss(loss, samples) ?? loss;
    }

    /// <summary>
    /// Saves a whole model, even if it is sharded, in the format of <c>model.save</c>, or as safetensors if the path ends in
    /// <c>.safetensors</c>. One rank writes the file, which replaces an earlier one only once it is complete. Call it on every rank or
    /// on the main one; when it returns, the file exists on that rank's host.
    /// </summary>
    /// <remarks>
    /// A copy goes to the launcher's run directory. From there, the file returns to a resumed job, and reaches the other hosts when the
    /// outermost loop ends.
    /// </remarks>
    /// <param name="path">The file.</param>
    /// <param name="model">One of the loop's models, or any other module, such as an EMA model; null for the first.</param>
    /// <exception cref="IOException">The file cannot be written.</exception>
    public void Save(string path, nn.Module? model = null)
    {
        ArgumentException.ThrowIfNullOrEmpty(path);
        job.Updates.Settle();
        nn.Module saved = model ?? job.Models.First;
        job.Site?.RecordSave(path, saved, file => saves.Save(file, saved));
        if (job.Probe is null) saves.Save(path, saved);
    }

    /// <summary>
    /// Completes the run's records and leaves the job. Under ZeRO stage 3, the models keep their weights only if those fit on every rank.
    /// </summary>
    public void Dispose()
    {
        using (job)
        {
            if (job.HasEnded || job.IsExceptionInFlight) return;
            job.Updates.Settle();
            job.Gpu.CheckLabels();
            job.Site?.CheckModel();
            saves.Finish();
            results.Checks.Finish();
        }
    }

    private static void CheckIsScalar(Tensor value, string reduction)
    {
        ArgumentNullException.ThrowIfNull(value);
        if (value.numel() == 1) return;
        throw new ArgumentException(
            $"the tensor has the shape [{string.Join(", ", value.shape)}], but must have one element: pass its {reduction}(), or for each "
            + $"element's {reduction} over the ranks, use loop.Gather(value.unsqueeze(0)).{reduction}([0])", nameof(value));
    }
}
