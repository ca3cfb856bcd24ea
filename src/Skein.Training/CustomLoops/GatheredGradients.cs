using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Follows the gradients of the rows that a program passes to <c>DistributedLoop.Gather</c> before a backward pass. A gather with a
/// gradient makes that pass collective. A gather without one cuts the graph, which is right for a metric and wrong for a loss.
/// </summary>
/// <remarks>
/// To tell a metric from a loss, a few steps add a <em>tracer</em> to the gathered rows: a zero that requires a gradient. It gets one only
/// if the loss depends on those rows.
/// </remarks>
internal sealed class GatheredGradients(LoopJob job)
{
    private const string Remedy = "call loop.Gather(rows, gradient: true), or pass rows.detach() if they need no gradient";

    private Tensor? tracer;
    private bool hasCutGraph;
    private bool tracesNextPass;

    // The number of backward passes that have followed a cut.
    private long passesAfterCut;

    /// <summary>Whether the next backward pass all-reduces the gradient of gathered rows, so that every rank must run it.</summary>
    public bool IsBackwardCollective { get; set; }

    /// <summary>Records that a gather has cut the graph, and returns the rows for the program.</summary>
    public Tensor RecordCut(Tensor gathered)
    {
        hasCutGraph = true;
        if (!tracesNextPass) return gathered;
        tracer ??= zeros([], requires_grad: true).DetachFromDisposeScope();
        return gathered + tracer.to(gathered.device);
    }

    /// <summary>Ends the job if the loss has no gradient at all, which LibTorch would report without its cause.</summary>
    public void CheckLoss(Tensor? loss)
    {
        if (!hasCutGraph || loss is not { requires_grad: false }) return;
        job.Fail(new InvalidOperationException($"the loss has no gradient, because Gather returns rows without one: {Remedy}"));
    }

    /// <summary>Warns if the backward pass that has just ended has reached the tracer.</summary>
    public void EndBackward()
    {
        using (Tensor? gradient = tracer?.grad)
        {
            if (gradient is not null) job.Warn($"the loss depends on rows from Gather, but no gradient flows back through them: {Remedy}");
        }

        tracer?.Dispose();
        tracer = null;
        tracesNextPass = hasCutGraph && long.IsPow2(++passesAfterCut);
        Reset();
    }

    /// <summary>Forgets the gathers that no backward pass has followed, such as those of an evaluation.</summary>
    public void Reset()
    {
        hasCutGraph = false;
        IsBackwardCollective = false;
    }
}
