using System.Numerics.Tensors;

namespace Skein.Federated;

/// <summary>
/// An algorithm of federated learning: what clients do besides gradient descent, and what the server makes of their updates. Derive from
/// the one that comes closest: <see cref="FedAvg"/> where the server needs the mean of the updates, <see cref="RobustStrategy"/> where it
/// compares them.
/// </summary>
/// <remarks>
/// <para>
/// It works on plain memory: a model is the vector of its parameters. In each round the clients get the model, train as
/// <see cref="Configure"/> says, with gradients that <see cref="TermOf"/> is added to, and their updates come to
/// <see cref="Receive"/>; then <see cref="Complete(Span{float})"/> makes the new model.
/// </para>
/// <para>
/// That model depends on which updates were accepted, and not on the order in which they came: sums are exact
/// (<see cref="FixedPointSum"/>), and whatever else looks at several updates takes them in the order of their clients. Strategies of one's
/// own do the same.
/// </para>
/// </remarks>
public abstract class FederatedStrategy
{
    private readonly HashSet<int> arrived = [];
    private readonly Lock receiving = new();
    private int length;

    /// <summary>The fewest updates that a new model can be made of.</summary>
    public virtual int MinimumUpdates => 1;

    /// <summary>The number of vectors as long as the model that each client of a round is sent.</summary>
    public virtual int VectorsSent => 1;

    /// <summary>
    /// Why the mean of the clients' changes is not all that the strategy needs, so that it goes neither with secure aggregation nor with
    /// noise on the sum; null if it is.
    /// </summary>
    public virtual string? NeedsSingleUpdates => "it looks at the updates of single clients";

    /// <summary>
    /// After how many updates a new model is made while other clients still train, each from the newest model when it begins. Null: the
    /// clients of a round begin together, and the new model is made when all are done.
    /// </summary>
    public virtual int? BufferSize => null;

    /// <summary>
    /// Why it works in simulations only; null when devices can do their part, who get its <see cref="TermOf"/> and no code. By default that
    /// depends on whether <see cref="AdjustGradient"/> is overridden.
    /// </summary>
    public virtual string? NeedsSimulation => AdjustsGradients
        ? $"it changes the clients' gradients by code of its own, which devices do not have (override {nameof(TermOf)} instead)"
        : null;

    /// <summary>
    /// The numbers that it was made with, so that a coordinator refuses to go on with others. None by default: a strategy that has some
    /// overrides it.
    /// </summary>
    public virtual IReadOnlyList<float> Settings => [];

    /// <summary>Returns what clients do in a round.</summary>
    /// <param name="asked">What the user has asked for.</param>
    public virtual LocalTraining Configure(LocalTraining asked) => asked;

    /// <summary>Returns what a client adds to its gradients in a round; null for nothing. Called for several clients at once.</summary>
    /// <param name="client">The client, from 0.</param>
    public virtual GradientTerm? TermOf(int client) => null;

    /// <summary>
    /// Changes the gradient of a client's step before it is made, in any way. Called for several clients at once, and in simulations only:
    /// devices do not have the strategy's code, but get its <see cref="TermOf"/>.
    /// </summary>
    /// <param name="client">The client, from 0.</param>
    /// <param name="gradient">The mean gradient over the step's samples, to be changed in place.</param>
    /// <param name="parameters">The client's parameters before the step.</param>
    /// <param name="model">The global model that it began the round with.</param>
    public virtual void AdjustGradient(
        int client, Span<float> gradient, ReadOnlySpan<float> parameters, ReadOnlySpan<float> model)
    {
    }

    /// <summary>
    /// The memory that it has between rounds, so that a coordinator that is started again goes on with the same bits. Nothing by default: a
    /// strategy with a memory overrides it.
    /// </summary>
    public virtual IReadOnlyList<float[]> Memory
    {
        get => [];
        set { }
    }

    /// <summary>True if <see cref="AdjustGradient"/> does anything, so that a client has to put its gradient together for it.</summary>
    internal bool AdjustsGradients => GetType().GetMethod(nameof(AdjustGradient))!.DeclaringType != typeof(FederatedStrategy);

    /// <summary>Takes a client's update into the round. Thread-safe.</summary>
    /// <returns>False when this client's is in the round already: it counts once.</returns>
    /// <exception cref="ArgumentException">The update is none, or has a value that no sum can hold; it is left out.</exception>
    public bool Receive(ClientUpdate update)
    {
        Check(update);
        lock (receiving)
        {
            if (arrived.Count > 0 && update.Change.Length != length)
            {
                throw new ArgumentException(
                    $"the update of client {update.Client} has {update.Change.Length} values, others of the round {length}: "
                    + "it is of another model", nameof(update));
            }

            if (arrived.Contains(update.Client)) return false;
            Add(update);
            length = update.Change.Length;
            return arrived.Add(update.Client);
        }
    }

    /// <summary>Ends the round: makes the new model of its updates.</summary>
    /// <param name="model">The parameters that the clients began with; afterwards the new ones.</param>
    /// <exception cref="InvalidOperationException">
    /// Fewer than <see cref="MinimumUpdates"/> have come. The model is as it was, and more can come.
    /// </exception>
    public void Complete(Span<float> model)
    {
        lock (receiving)
        {
            if (arrived.Count < MinimumUpdates)
            {
                throw new InvalidOperationException(
                    $"{arrived.Count} updates have come, and {GetType().Name} needs {MinimumUpdates}: wait for more, or ask more clients");
            }

            if (model.Length != length)
            {
                throw new ArgumentException($"the model has {model.Length} values, the updates have {length}", nameof(model));
            }

            Aggregate(model);
            arrived.Clear();
        }
    }

    /// <summary>Makes the new model where the updates were summed elsewhere, so that nobody sees them one by one.</summary>
    /// <param name="model">The parameters that the clients began with; afterwards the new ones.</param>
    /// <param name="change">The mean of the clients' changes; may be overwritten.</param>
    /// <exception cref="NotSupportedException">It is not enough: see <see cref="NeedsSingleUpdates"/>.</exception>
    public virtual void Complete(Span<float> model, Span<float> change) =>
        throw new NotSupportedException($"{GetType().Name} cannot make a model of the clients' mean change: {NeedsSingleUpdates}");

    /// <summary>Adds an update to the round. Never called twice at once, nor twice for a client.</summary>
    protected abstract void Add(ClientUpdate update);

    /// <summary>Changes the model by the round's updates, and forgets them.</summary>
    protected abstract void Aggregate(Span<float> model);

    /// <summary>Checks an update, as <see cref="Receive"/> does.</summary>
    /// <exception cref="ArgumentException">The update is none, or has a value that no sum can hold.</exception>
    public static void Check(ClientUpdate update)
    {
        ArgumentNullException.ThrowIfNull(update);
        if (update is { Client: < 0 } or { Samples: < 1 } or { Steps: < 1 } or { Staleness: < 0 } or { Change.Length: 0 }
            || !(update.LearningRate > 0))
        {
            throw new ArgumentException(
                $"an update of client {update.Client} after {update.Steps} steps of size {update.LearningRate} on {update.Samples} "
                + $"samples, with {update.Change.Length} values, is none: all of these are positive", nameof(update));
        }

        float largest = TensorPrimitives.MaxMagnitude(update.Change.Span);
        if (Math.Abs(largest) < FixedPointSum.Limit) return;
        throw new ArgumentException(
            $"the update of client {update.Client} changes a parameter by {largest}, and less than {FixedPointSum.Limit} is accepted: "
            + "its training has diverged (a smaller learning rate helps), or it means ill", nameof(update));
    }
}
