using System.Numerics.Tensors;

namespace Skein.Training.Strategies.Gossip.Push;

/// <summary>
/// One peer's state in the push-sum protocol (Kempe, Dobra and Gehrke 2003): a vector x and a weight w, together called its mass. Peers
/// send parts of their mass to each other, and x / w is a peer's estimate of the mean. The order and delay of the messages do not matter,
/// because sending conserves Σx and Σw over all peers and messages in flight. Thread-safe.
/// </summary>
/// <param name="initial">The initial x. The initial w is 1.</param>
internal sealed class PushSum(ReadOnlySpan<float> initial)
{
    /// <summary>Below this weight, a peer sends nothing until it has received more mass, so that its own steps still count.</summary>
    private const double MinWeightToSend = 0.4;

    private readonly Lock gate = new();
    private readonly float[] vector = initial.ToArray();

    // The sum of the received vectors that have not been added to x yet.
    private readonly float[] inbox = new float[initial.Length];

    // The part of this peer's updates that waits for more weight; see AddUpdate.
    private readonly float[] deferred = new float[initial.Length];
    private double weight = 1;
    private double inboxWeight;

    public int Length => vector.Length;

    /// <summary>Restarts from an estimate x / w and a weight. Mass that has been received meanwhile still counts.</summary>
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
    /// Scales x and w so that w = 1, which does not change the estimate. Call it after a peer was lost with its mass, because the deferred
    /// updates would wait for that mass forever.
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

    /// <summary>
    /// Removes all mass, including received mass and deferred updates. Writes x to <paramref name="values"/>, and returns w.
    /// </summary>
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

    /// <summary>The weight w, including received weight that has not been added yet.</summary>
    public double Weight
    {
        get
        {
            lock (gate) return weight + inboxWeight;
        }
    }

    /// <summary>
    /// Accepts mass from another peer, or from this peer's undelivered message. It counts from the next <see cref="ComputeEstimate"/>.
    /// </summary>
    public void Receive(ReadOnlySpan<float> values, double receivedWeight)
    {
        lock (gate)
        {
            TensorPrimitives.Add(inbox, values, inbox);
            inboxWeight += receivedWeight;
        }
    }

    /// <summary>Adds the received mass, and writes the estimate x / w.</summary>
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

    /// <summary>Removes half of x and w, for sending to another peer.</summary>
    /// <returns>The weight that belongs to <paramref name="half"/>; 0 if this peer has too little weight to send any.</returns>
    public double SplitOffHalf(Span<float> half)
    {
        lock (gate)
        {
            AddInbox();
            if (weight < MinWeightToSend) return 0;
            Halve();
            vector.CopyTo(half);
            return weight;
        }
    }

    /// <summary>Removes half of x and w, however small w is, for a rejoining peer that starts from this peer's estimate x / w.</summary>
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
        // The deferred updates are released in proportion to the missing weight, 1 - w, that has now arrived.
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
