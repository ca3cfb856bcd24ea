using Skein.Federated.Strategies;

namespace Skein.Federated;

/// <summary>
/// A federated learning algorithm: how clients modify local SGD, and how the server aggregates their updates. Derive from
/// <see cref="FedAvg"/> if the server needs only the mean update, or from <see cref="RobustStrategy"/> if it compares updates.
/// </summary>
/// <remarks>
/// A model is the flat vector of its parameters. In each round, clients train as <see cref="Configure"/> specifies and add
/// <see cref="TermOf"/> to their gradients. Their updates go to <see cref="Receive"/>, and <see cref="Complete(Span{float})"/> computes the
/// new model. The result must not depend on the order in which updates arrive: sum them with <see cref="FixedPointSum"/>, or process them
/// in client order. The running statistics of batch normalization are averaged outside the strategy.
/// <para>
/// With real devices, a custom strategy runs only on the coordinator, so it can change local training through <c>TermOf</c> but not through
/// <c>AdjustGradient</c>. <see cref="Memory"/> explains which state survives a restart. Override <c>Settings</c> so that a restart with
/// other hyperparameters is rejected.
/// </para>
/// </remarks>
public abstract class FederatedStrategy
{
    private readonly HashSet<int> arrived = [];
    private readonly Lock receiving = new();
    private int length;

    /// <summary>The minimum number of updates needed to compute a new model.</summary>
    public virtual int MinimumUpdates => 1;

    /// <summary>The number of model-sized vectors sent to each client per round.</summary>
    public virtual int VectorsSent => 1;

    /// <summary>
    /// The reason that the strategy needs individual updates, which rules out secure aggregation and noise on the sum; null if their mean
    /// is enough.
    /// </summary>
    public virtual string? NeedsSingleUpdates => "it needs each client's individual update";

    /// <summary>
    /// The number of updates after which an asynchronous strategy computes a new model while other clients keep training. Null for
    /// synchronous rounds.
    /// </summary>
    public virtual int? BufferSize => null;

    /// <summary>
    /// A message that explains why the strategy runs only in simulations, or null if it also runs on real devices. Devices receive the
    /// result of <see cref="TermOf"/> but no strategy code, so by default this is non-null if <see cref="AdjustGradient"/> is overridden.
    /// </summary>
    public virtual string? NeedsSimulation => AdjustsGradients
        ? $"it changes the clients' gradients with custom code, which devices do not have (override {nameof(TermOf)} instead)"
        : null;

    /// <summary>
    /// The reason that the strategy's mathematics assume plain SGD on the clients, which rules out other optimizers; null if any optimizer
    /// works.
    /// </summary>
    public virtual string? NeedsSgd => null;

    /// <summary>The strategy's hyperparameters. A coordinator refuses to resume with different values. Default: none.</summary>
    public virtual IReadOnlyList<float> Settings => [];

    /// <summary>Returns the local training settings for a round.</summary>
    /// <param name="asked">The settings that the user requested.</param>
    public virtual LocalTraining Configure(LocalTraining asked) => asked;

    /// <summary>
    /// Returns the correction, such as FedProx's proximal term, that a client adds to its gradients in this round, or null for none. May
    /// be called concurrently.
    /// </summary>
    /// <param name="client">The client, from 0.</param>
    internal virtual GradientTerm? TermOf(int client) => null;

    /// <summary>
    /// Modifies the gradient before each local step. Called concurrently, and only in simulations: devices receive <see cref="TermOf"/>
    /// instead.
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
    /// The state kept between rounds, which a coordinator stores so that it resumes with identical results. Default: none.
    /// </summary>
    /// <remarks>
    /// The coordinator also saves the instance's fields that hold numbers, text, or arrays, lists and dictionaries of them. Override this
    /// property for any other state, such as a tensor: without it, a restart that would lose such a field is refused. Static fields, and
    /// objects that all instances share, are neither saved nor checked.
    /// </remarks>
    public virtual IReadOnlyList<float[]> Memory
    {
        get => [];
        set { }
    }

    /// <summary>The part of the model that each client keeps; null for none.</summary>
    internal Personalization? Personalization { get; private protected init; }

    /// <summary>Whether only the clients train the last layers, so that the global model is incomplete.</summary>
    internal bool HasPersonalHead => Personalization is { Layers: > 0 };

    /// <summary>True if <see cref="AdjustGradient"/> does anything, so that a client has to put its gradient together for it.</summary>
    internal bool AdjustsGradients => GetType().GetMethod(nameof(AdjustGradient))!.DeclaringType != typeof(FederatedStrategy);

    /// <summary>Adds a client's update to the round. Thread-safe.</summary>
    /// <returns>False if the round already has this client's update, which is not counted twice.</returns>
    /// <exception cref="ArgumentException">The update is invalid or has a NaN, infinite or too large value; it is not added.</exception>
    public bool Receive(ClientUpdate update)
    {
        Check(update);
        lock (receiving)
        {
            if (arrived.Count > 0 && update.Change.Length != length)
            {
                throw new ArgumentException(
                    $"the update of client {update.Client} has {update.Change.Length} values, but the round's others have {length}: "
                    + "it belongs to another model", nameof(update));
            }

            if (arrived.Contains(update.Client)) return false;
            Add(update);
            length = update.Change.Length;
            return arrived.Add(update.Client);
        }
    }

    /// <summary>Ends the round and computes the new model from its updates.</summary>
    /// <param name="model">The parameters that the clients began with; afterwards the new ones.</param>
    /// <exception cref="InvalidOperationException">
    /// Fewer than <see cref="MinimumUpdates"/> updates have arrived. The model is unchanged and the round stays open.
    /// </exception>
    public void Complete(Span<float> model)
    {
        lock (receiving)
        {
            if (arrived.Count < MinimumUpdates)
            {
                throw new InvalidOperationException(
                    $"{arrived.Count} updates have arrived, but {GetType().Name} needs {MinimumUpdates}: wait, or select more clients");
            }

            if (model.Length != length)
            {
                throw new ArgumentException($"the model has {model.Length} values, the updates have {length}", nameof(model));
            }

            Aggregate(model);
            arrived.Clear();
        }
    }

    /// <summary>
    /// Updates the global model from the clients' mean change when that mean was computed elsewhere, as in secure aggregation.
    /// </summary>
    /// <param name="model">The parameters that the clients began with; afterwards the new ones.</param>
    /// <param name="change">The mean of the clients' changes; may be overwritten.</param>
    /// <exception cref="NotSupportedException">The strategy needs individual updates; see <see cref="NeedsSingleUpdates"/>.</exception>
    public virtual void Complete(Span<float> model, Span<float> change) =>
        throw new NotSupportedException($"{GetType().Name} cannot work from the clients' mean change alone: {NeedsSingleUpdates}");

    /// <summary>Adds an update to the round. Never called twice at once, nor twice for a client.</summary>
    protected abstract void Add(ClientUpdate update);

    /// <summary>Applies the round's updates to the model and clears them.</summary>
    protected abstract void Aggregate(Span<float> model);

    /// <summary>Validates a client's update as <see cref="Receive"/> does, and throws if it is invalid.</summary>
    /// <exception cref="ArgumentException">The update is invalid or has a NaN, infinite or too large value.</exception>
    public static void Check(ClientUpdate update)
    {
        ArgumentNullException.ThrowIfNull(update);
        update.Check();
    }
}
