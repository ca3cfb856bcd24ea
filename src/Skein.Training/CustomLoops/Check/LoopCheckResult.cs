namespace Skein.Training.CustomLoops.Check;

/// <summary>The result of <c>skein launch --check</c>.</summary>
/// <param name="Verdict">Whether the runs agree: <c>agree</c>, <c>differ</c>, or <c>unknown</c> if the check could not judge.</param>
/// <param name="Message">The result in one sentence.</param>
internal sealed record LoopCheckResult(string Verdict, string Message)
{
    public const string Agree = "agree", Differ = "differ", Unknown = "unknown";

    /// <summary>The comparison that differs: <c>ranks</c>, <c>resume</c> or null. If both differ, it is <c>ranks</c>.</summary>
    public string? Differs { get; init; }

    /// <summary>The first step that differs, from 1; null if none does, or if the program has failed.</summary>
    public long? Step { get; init; }

    /// <summary>The parameters whose gradients differ in that step, the largest difference first.</summary>
    public IReadOnlyList<string> Parameters { get; init; } = [];

    /// <summary>The usual causes of the result, each with the line to write.</summary>
    public IReadOnlyList<CheckCause> Causes { get; init; } = [];
}

/// <summary>A usual cause of a check's result.</summary>
/// <param name="Cause">The mistake, and its remedy.</param>
/// <param name="Code">The line to write.</param>
internal sealed record CheckCause(string Cause, string Code)
{
    public static CheckCause[] OfRanks { get; } =
    [
        new("The loss is not a mean over samples, as with a sum, Dice, class weights, a contrastive loss or RMSE. Compute it over the "
            + "whole batch:", "loop.Step(Loss(loop.Gather(output, gradient: true), loop.Gather(labels)));"),
        new("The loss is a mean over tokens or a mask. Pass the number of its terms:", "loop.Step(loss, weight: mask.sum().ToDouble());"),
        new("The program uses a statistic of the batch, such as a mean or a standard deviation. Compute it from the whole batch:",
            "Tensor all = loop.Gather(values, gradient: true); values = (values - all.mean()) / all.std();"),
        new("A tensor holds indices into the batch, which count within each rank's part. Add the part's first index before Gather:",
            "long first = loop.Gather(tensor(input.shape[..1])).data<long>().Take(loop.Rank).Sum();"),
        new("The samples are not along dimension 0. Name their dimension, and check the batchFirst of each layer:",
            "foreach (var batch in loop.Batches(source, dimension: 1))"),
        new("The program still calls loss.backward() or clip_grad_norm_. Leave both to the loop:", "loop.Step(loss, maxNorm: 1.0);"),
        new("The ranks create different data or initial weights, as for a target network. Seed every generator at the program's start:",
            "torch.random.manual_seed(1); var random = new Random(1);"),
        new("The program assumes equal parts of a batch. Read the size from the batch:", "long size = input.shape[0];"),
    ];

    public static CheckCause[] OfResume { get; } =
    [
        new("A counter, sum or best value decides something. Register it before the loop:", "loop.ExtraState.Register(() => count);"),
        new("The loop does not know the scheduler. Pass it:", "using var loop = new DistributedLoop(model, optimizer, scheduler);"),
        new("An EMA or teacher model, a tensor or a Generator is carried from step to step. Register it:",
            "loop.ExtraState.Register(\"teacher\", teacher);"),
        new("The program draws with System.Random or Guid. Draw with torch, or seed a new Random from the step or the epoch:",
            "var random = new Random(step);"),
    ];

    public static CheckCause[] OfNoise { get; } =
    [
        new("The program draws noise, augments its samples or calls a dropout function, which is not a mistake. Turn that off while "
            + "you check:", "Tensor noise = zeros_like(input);   // instead of randn_like"),
        new("Or draw the noise together with the batch, so that it does not depend on the ranks:",
            "var (rows, noise) = loop.Batch(() => (randint(count, [64]), randn(64, 16)));"),
    ];
}
