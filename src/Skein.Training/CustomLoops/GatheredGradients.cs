using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Carries the gradient of a result of <c>Gather</c>, <c>Sum</c> or <c>Mean</c> back to this rank's tensor. Every rank's loss may depend on
/// that result, so a backward pass that reaches it all-reduces its gradient.
/// </summary>
/// <remarks>
/// Most results are only metrics, which no backward pass reaches. A step therefore runs as usual, and a rank may skip it, until a pass has
/// shown that the program's loss depends on a result.
/// </remarks>
internal sealed class GatheredGradients(LoopJob job)
{
    private const string SkipRemedy = "every rank must compute it and run the backward pass: skip a batch on all ranks or on none, or "
        + "call Step with weight: 0";

    // Tells the negotiation of a pass that has reached a result from the one at the pass's first parameter.
    private const int ResultSubject = 1;

    // What has happened since the last backward pass.
    private bool hasResult;
    private bool hasCutGraph;
    private bool holdsBuckets;

    // The generation in which a loss has depended on a result. A new rank would not know that of an earlier one.
    private LoopGeneration? reachedGeneration;
    private long negotiatedRound = -1;

    /// <summary>Whether the next backward pass is expected to all-reduce a result's gradient, so that every rank must run it.</summary>
    public bool IsBackwardCollective => hasResult && reachedGeneration == job.Generation;

    /// <summary>Whether a model's own backward pass has collectives, so that no rank may leave it out.</summary>
    public bool IsModelCollective => job.Generation.Strategy.Layout.ForwardIsCollective || job.Models.BatchNorm.HasLayers;

    /// <summary>Returns a result of the latest negotiation as a function of this rank's tensor.</summary>
    /// <param name="negotiator">The negotiator.</param>
    /// <param name="local">This rank's tensor.</param>
    /// <param name="result">The value that all ranks have combined, without a gradient.</param>
    /// <param name="selectLocal">Computes the gradient of the local tensor from that of the result; null if it gets no gradient.</param>
    public Tensor Connect(LoopNegotiator negotiator, Tensor local, Tensor result, Func<Tensor, Tensor>? selectLocal)
    {
        hasResult = true;
        string? absentRanks = negotiator.IsUnanimous ? null : negotiator.FormatAbsentRanks();
        // The buckets share one process group with a result's all-reduce on a single host, where overlap gains little.
        bool precedesBuckets = IsBackwardCollective || negotiator.Group == job.Group;
        if (precedesBuckets) DifferentiableCollectives.HoldBuckets();
        holdsBuckets |= precedesBuckets;

        Tensor input = selectLocal is null ? ChooseAnchor() : local;
        var link = new Link(result, gradient =>
        {
            if (precedesBuckets) DifferentiableCollectives.ReleaseBuckets();
            Tensor total = SumGradient(negotiator, gradient, absentRanks);
            return selectLocal is null ? zeros_like(input) : selectLocal(total);
        });
        return LinkFunction.apply(input, link);
    }

    /// <summary>Records that the program has gathered rows with <c>gradient: false</c>, although they have a gradient.</summary>
    public void RecordCut() => hasCutGraph = true;

    /// <summary>Ends the job if the loss has no gradient at all, which LibTorch would report without its cause.</summary>
    public void CheckLoss(Tensor? loss)
    {
        if (!hasCutGraph || loss is not { requires_grad: false }) return;
        job.Fail(new InvalidOperationException("the loss has no gradient, because of Gather's gradient: false: call loop.Gather(rows)"));
    }

    /// <summary>Called after the backward pass of <c>Step</c> or <c>Backward</c>.</summary>
    public void EndBackward() => Reset();

    /// <summary>Forgets the results that no backward pass has reached, such as metrics.</summary>
    public void Reset()
    {
        if (holdsBuckets) DifferentiableCollectives.EndStep();
        holdsBuckets = false;
        hasResult = false;
        hasCutGraph = false;
    }

    // If this rank's tensor gets no gradient, then no parameter gets one either. But the loop notices the program's own backward pass only
    // by a parameter's gradient. So the last parameter, which a pass reaches first, gets zeros.
    private Tensor ChooseAnchor()
    {
        Parameter[] parameters = job.Generation.Strategy.ShardsParameters ? [] : job.Models.All[0].Parameters;
        return Array.FindLast(parameters, static parameter => parameter.requires_grad) ?? zeros([], requires_grad: true);
    }

    /// <summary>Sums a result's gradient over the ranks. A pass that has no effect gets this rank's gradient. Collective.</summary>
    private Tensor SumGradient(LoopNegotiator negotiator, Tensor gradient, string? absentRanks)
    {
        try
        {
            if (!NegotiateBackward(negotiator)) return gradient;
            absentRanks ??= negotiator.IsUnanimous ? null : negotiator.FormatAbsentRanks();
            if (absentRanks is not null)
            {
                throw LoopNegotiator.DescribeMismatch(
                    $"{absentRanks} skipped step {job.Generation.Steps + 1}, but its loss depends on Gather, Sum or Mean, so {SkipRemedy}");
            }

            reachedGeneration = job.Generation;
            return DifferentiableCollectives.AllReduceGradient(negotiator.Group, gradient, job.Backward.PredictWeight);
        }
        catch (Exception error) when (!job.Backward.IsSuspended)
        {
            // The program's own backward() must return, or an elastic job could not repeat the step.
            job.Updates.Reject(error);
            return gradient;
        }
    }

    /// <summary>Learns which ranks run this backward pass. Returns false if the pass has no effect. Collective.</summary>
    private bool NegotiateBackward(LoopNegotiator negotiator)
    {
        // Step has negotiated the pass, unless it has committed to it.
        if (negotiator.IsInBackground) negotiator.WaitForBackground();
        bool isNegotiated = job.Backward.IsSuspended || job.Backward.IsRunning || negotiatedRound == negotiator.Round;
        if (isNegotiated || !negotiator.CanNegotiate) return negotiator.CanNegotiate;
        bool isSelected = negotiator.NegotiateInHook(new LoopProposal(LoopOperation.ProgramBackward, ResultSubject));
        negotiatedRound = negotiator.Round;
        return isSelected;
    }

    /// <summary>One result's place in the graph.</summary>
    /// <param name="Result">The result.</param>
    /// <param name="Backward">Computes the gradient of the input from that of the result.</param>
    private sealed record Link(Tensor Result, Func<Tensor, Tensor> Backward);

    private sealed class LinkFunction : autograd.SingleTensorFunction<LinkFunction>
    {
        public override string Name => nameof(LinkFunction);

        public override Tensor forward(autograd.AutogradContext ctx, params object[] vars)
        {
            ctx.save_data(nameof(Link), vars[1]);
            return ((Link)vars[1]).Result.detach();
        }

        public override List<Tensor> backward(autograd.AutogradContext ctx, Tensor grad_output)
        {
            try
            {
                return [((Link)ctx.get_data(nameof(Link))).Backward(grad_output), null!];
            }
            catch (Exception error)
            {
                return [BackwardFailure.Abort(error), null!];
            }
        }
    }
}
