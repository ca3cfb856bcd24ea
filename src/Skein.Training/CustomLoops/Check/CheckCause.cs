namespace Skein.Training.CustomLoops.Check;

/// <summary>A cause of a check's result.</summary>
/// <param name="Cause">The mistake, and its remedy.</param>
/// <param name="Code">The line to write.</param>
internal sealed record CheckCause(string Cause, string Code)
{
    private static readonly CheckCause SummedLoss = new(
        "The loss is a sum over the samples, and each rank has only its part. Sum it over the ranks before backward or Step. If you then "
        + "divide it by the batch's size, take that from loop.Sum(size):",
        "loss = loop.Sum(loss);");

    private static readonly CheckCause SummedMean = new(
        "The ranks' mean losses are summed. Remove loop.Sum from a loss that is a mean, or divide a sum by the whole batch's size:",
        "loss = loop.Sum(sum) / loop.Sum(input.shape[0]);");

    private static readonly CheckCause WeightedMean = new(
        "The loss is a mean over tokens, a mask or class weights. Pass the number of its terms, or the sum of their weights:",
        "loss = loop.Mean(loss, weight: mask.sum().ToDouble());");

    private static readonly CheckCause PartlySummed = new(
        "One term of the loss is a sum over the samples. Sum that term over the ranks:", "Tensor loss = mean + loop.Sum(sum);");

    private static readonly CheckCause WholeBatch = new(
        "The loss or the input depends on the whole batch, as with Dice, RMSE, a contrastive loss or the batch's mean. Gather the rows:",
        "Tensor loss = Loss(loop.Gather(output), loop.Gather(labels));");

    private static readonly CheckCause MicroBatches = new(
        "The program cuts each batch into micro-batches of a fixed size, so a rank's part has fewer of them. Cut the whole batch instead:",
        "foreach (var whole in batches) { foreach (var cut in Cut(whole)) { var micro = loop.Batch(() => cut); ... } optimizer.step(); }");

    private static readonly CheckCause Dimension = new(
        "The samples are not along dimension 0. Name their dimension, and check the batchFirst of each layer:",
        "foreach (var batch in loop.Batches(source, dimension: 1))");

    private static readonly CheckCause Seeds = new(
        "The ranks create different data, or different weights for a model outside the loop. Seed every generator at the start:",
        "torch.random.manual_seed(1); torch.cuda.manual_seed_all(1); var random = new Random(1);");

    private static readonly CheckCause AdvancedRandom = new(
        "A System.Random draws for each rank's samples, as in an evaluation, and later creates data. Create it anew in each epoch:",
        "var random = new Random(epoch);");

    private static readonly CheckCause FixedSize = new(
        "The program assumes the size of the batch, but each rank has only a part. Read the size from the batch:",
        "long size = input.shape[0];");

    private static readonly CheckCause Squeeze = new(
        "A rank's part may have a single sample, whose dimension squeeze() removes too. Name the dimension:",
        "Tensor scores = output.squeeze(-1);");

    private static readonly CheckCause LocalRate = new(
        "The learning rate follows a value of one rank, or the number of ranks. The batch is global, so keep one process's rate:",
        "scheduler.step(loop.Mean(validationLoss));");

    private static readonly CheckCause LocalDecision = new(
        "A value of one rank decides whether to step or to stop. Decide by the whole batch's value:",
        "if (loop.Mean(loss.item<float>()) < limit) break;");

    private static readonly CheckCause SharedFile = new(
        "Every rank writes the same file. Save a model with loop.Save(path, model), and write other files on one rank:",
        "if (loop.IsMain) File.WriteAllText(path, text);");

    private static readonly CheckCause Scheduler = new(
        "The learning rate starts again. Pass the scheduler to the loop, or compute the rate from the epoch or the step:",
        "using var loop = new DistributedLoop(model, optimizer, scheduler);");

    private static readonly CheckCause Counter = new(
        "A counter, sum or best value decides something, or the index of Batches(...).Index(). Keep it in a variable, and register that:",
        "loop.ExtraState.Register(() => count);");

    private static readonly CheckCause CarriedState = new(
        "An EMA or teacher model, a tensor such as the next batch, or a Generator is carried from step to step. Register it:",
        "loop.ExtraState.Register(() => teacher);");

    private static readonly CheckCause SystemRandom = new(
        "The program draws with System.Random. Draw with torch, or seed a new Random from the step or the epoch:",
        "var random = new Random(step);");

    private static readonly CheckCause PreparedEpoch = new(
        "An epoch computes its data from the model, as with rollouts, or shuffles it in place. A resume within the epoch repeats that with "
        + "other values. Shuffle a copy, or replace loop.Batches by a plain loop, so that checkpoints fall between epochs:",
        "foreach (var whole in batches) { var batch = loop.Batch(() => whole); ... }");

    public static CheckCause OfResult { get; } = new(
        "The value is not a mean over the samples, but a sum, a root or a ratio such as an IoU. Combine its parts first, or compute it "
        + "from the rows of loop.Gather:",
        "double iou = loop.Sum(intersection) / loop.Sum(union);   double rmse = Math.Sqrt(loop.Mean(meanSquaredError));");

    public static CheckCause[] OfNoise { get; } =
    [
        new("The program draws noise, augments its samples or calls a dropout function, which is not a mistake. Turn that off while "
            + "you check:", "Tensor noise = zeros_like(input);   // instead of randn_like"),
        new("Or draw the noise together with the batch, so that it does not depend on the ranks:",
            "var (rows, noise) = loop.Batch(() => (randint(count, [64]), randn(64, 16)));"),
    ];

    /// <summary>Returns the cause of gradients that are all too small or too large by about the number of ranks; otherwise null.</summary>
    public static CheckCause? ExplainScale(GradientBias bias, int ranks)
    {
        double[] factors = [bias.Scale, bias.NormRatio];
        // The check's unequal parts make the factor of a sum larger than 1 / ranks.
        if (Array.TrueForAll(factors, factor => factor * ranks is > 0.8 and < 1.5)) return SummedLoss;
        return Array.TrueForAll(factors, factor => factor / ranks is > 0.8 and < 1.25) ? SummedMean : null;
    }

    /// <summary>Returns the cause if rank 0 of several runs fewer backward passes for a step than one process; otherwise null.</summary>
    public static CheckCause? ExplainPasses(CheckTrace alone, CheckTrace together) =>
        together.MaxPasses < alone.MaxPasses ? MicroBatches : null;

    public static CheckCause[] ExplainRanks(RunDifference difference) => difference switch
    {
        { IsOfRate: true } => [LocalRate],
        { IsOfControlFlow: true } => [LocalDecision],
        _ => [WeightedMean, PartlySummed, WholeBatch, Dimension, Seeds, AdvancedRandom],
    };

    public static CheckCause[] ExplainResume(RunDifference difference) => difference switch
    {
        { IsOfRate: true } => [Scheduler],
        { IsOfControlFlow: true } => [Counter],
        _ => [Counter, CarriedState, SystemRandom, PreparedEpoch],
    };

    /// <summary>Returns the causes of an exception that the program does not throw in one uninterrupted process.</summary>
    public static CheckCause[] ExplainFailure(string exception, bool isResumed)
    {
        // An error about the ranks comes from Skein, and has its own remedy, which the usual causes would bury.
        if (Mentions(" rank")) return [];
        if (Mentions("being used by another process")) return [SharedFile];
        if (isResumed) return [Counter, CarriedState];
        return Mentions("size") || Mentions("shape") || Mentions("index") ? [FixedSize, Squeeze, Dimension] : [];

        bool Mentions(string words) => exception.Contains(words, StringComparison.OrdinalIgnoreCase);
    }
}
