using System.Numerics.Tensors;

namespace Skein.Training;

/// <summary>
/// One peer's part of a push-sum (Kempe, Dobra and Gehrke 2003): a vector x and a weight w, of which parts are given to
/// others. x / w is the peer's estimate of the mean, whoever sends how much to whom and how late, as long as nothing gets
/// lost: Σ x and Σ w over the peers and what is under way never change by sending. Thread-safe.
/// </summary>
/// <param name="initial">The first x; w begins as 1.</param>
internal sealed class PushSum(ReadOnlySpan<float> initial)
{
    /// <summary>Below this weight a peer keeps what it has until it has received something, so that its steps still count.</summary>
    private const double MinToShare = 0.4;

    private readonly Lock gate = new();
    private readonly float[] vector = initial.ToArray();
    private readonly float[] inbox = new float[initial.Length];

    // The part of this peer's updates that waits for more weight; see Step.
    private readonly float[] deferred = new float[initial.Length];
    private double weight = 1;
    private double inboxWeight;

    public int Length => vector.Length;

    /// <summary>Begins anew with a weight and an estimate x / w. What has been received meanwhile still counts.</summary>
    public void Reset(ReadOnlySpan<float> estimate, double newWeight = 1)
    {
        lock (gate)
        {
            TensorPrimitives.Multiply(estimate, (float)newWeight, vector);
            deferred.AsSpan().Clear();
            weight = newWeight;
        }
    }

    /// <summary>
    /// Scales x and w so that w = 1, which leaves the estimate as it is: after a peer was lost with its mass, for which the
    /// deferred updates would wait in vain.
    /// </summary>
    public void Rescale()
    {
        lock (gate)
        {
            TensorPrimitives.Divide(vector, (float)weight, vector);
            deferred.AsSpan().Clear();
            weight = 1;
        }
    }

    /// <summary>Copies x to <paramref name="values"/> and gives w, with what was received, and leaves neither here.</summary>
    public double ReadAndClear(Span<float> values)
    {
        lock (gate)
        {
            AddInbox();
            double totalWeight = weight;
            TensorPrimitives.Add(vector, deferred, values);
            deferred.AsSpan().Clear();
            vector.AsSpan().Clear();
            weight = 0;
            return totalWeight;
        }
    }

    /// <summary>w, with what was received and not yet folded in.</summary>
    public double Weight
    {
        get
        {
            lock (gate) return weight + inboxWeight;
        }
    }

    /// <summary>
    /// Takes mass from another peer, or back from a connection that could not deliver it. Counts from the next <see cref="ComputeEstimate"/>.
    /// </summary>
    public void Receive(ReadOnlySpan<float> values, double receivedWeight)
    {
        lock (gate)
        {
            TensorPrimitives.Add(inbox, values, inbox);
            inboxWeight += receivedWeight;
        }
    }

    /// <summary>Adds what was received, and gives the estimate x / w.</summary>
    public void ComputeEstimate(Span<float> estimate)
    {
        lock (gate)
        {
            AddInbox();
            TensorPrimitives.Divide(vector, (float)weight, estimate);
        }
    }

    /// <summary>
    /// Adds an update to x (Assran et al. 2019, algorithm 1, line 4). With w below 1, that would move the estimate further than the
    /// optimizer asked for, which diverges. Only w times the update is then added, and the rest as the missing weight arrives, so that
    /// every update counts equally in the mean.
    /// </summary>
    public void AddUpdate(ReadOnlySpan<float> change)
    {
        lock (gate)
        {
            float appliedFraction = (float)Math.Min(weight, 1);
            TensorPrimitives.MultiplyAdd(change, appliedFraction, vector, vector);
            if (appliedFraction < 1) TensorPrimitives.MultiplyAdd(change, 1 - appliedFraction, deferred, deferred);
        }
    }

    /// <summary>Takes half of x and w out, to be sent to one other peer; the other half stays.</summary>
    /// <returns>The weight that goes with <paramref name="half"/>; 0 when this peer has too little to share.</returns>
    public double SplitOffHalf(Span<float> half)
    {
        lock (gate)
        {
            AddInbox();
            if (weight < MinToShare) return 0;
            Halve();
            vector.CopyTo(half);
            return weight;
        }
    }

    /// <summary>
    /// Gives half of x and w away, however little there is, to a peer that knows this one's estimate x / w and begins with it.
    /// </summary>
    /// <returns>The weight that was given away.</returns>
    public double GiveHalf()
    {
        lock (gate)
        {
            Halve();
            return weight;
        }
    }

    private void AddInbox()
    {
        if (inboxWeight == 0) return;
        float releasedFraction = (float)(inboxWeight / Math.Max(inboxWeight, 1 - weight));
        TensorPrimitives.MultiplyAdd(deferred, releasedFraction, vector, vector);
        TensorPrimitives.Multiply(deferred, 1 - releasedFraction, deferred);
        TensorPrimitives.Add(vector, inbox, vector);
        weight += inboxWeight;
        inbox.AsSpan().Clear();
        inboxWeight = 0;
    }

    // Halves are exact in binary, so that not even rounding loses mass.
    private void Halve()
    {
        TensorPrimitives.Multiply(vector, 0.5f, vector);
        weight /= 2;
    }
}
