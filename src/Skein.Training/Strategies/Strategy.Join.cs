using static TorchSharp.torch;

namespace Skein.Training;

/// <content>The shortcuts that initialize a process group and create a strategy in one call.</content>
public abstract partial class Strategy
{
    /// <summary>
    /// Joins the job started by the launcher and creates a strategy that owns the process group and disposes it. Without a launcher, the
    /// strategy runs in this process alone. Use it when the program needs the group for nothing else.
    /// </summary>
    /// <param name="create">Makes the strategy, as in <c>group => new DataParallel(group)</c>.</param>
    /// <param name="cancellationToken">Ends the wait for the other ranks.</param>
    public static async Task<T> JoinAsync<T>(Func<ProcessGroup, T> create, CancellationToken cancellationToken = default)
        where T : Strategy
    {
        ArgumentNullException.ThrowIfNull(create);
        ProcessGroup group = await ProcessGroup.InitializeAsync(cancellationToken: cancellationToken).ConfigureAwait(false);
        try
        {
            T strategy = create(group);
            strategy.ownedGroup = group;
            return strategy;
        }
        catch
        {
            await group.DisposeAsync().ConfigureAwait(false);
            throw;
        }
    }

    /// <summary>
    /// Joins the job like <see cref="JoinAsync{T}(Func{ProcessGroup, T}, CancellationToken)"/>, and attaches the model and optimizer
    /// (<see cref="Attach(nn.Module, optim.Optimizer)"/>) for a custom training loop.
    /// </summary>
    /// <param name="create">Makes the strategy, as in <c>group => new DataParallel(group)</c>.</param>
    /// <param name="model">The model to train.</param>
    /// <param name="optimizer">An optimizer over the model's parameters.</param>
    /// <param name="cancellationToken">Ends the wait for the other ranks.</param>
    public static async Task<T> JoinAsync<T>(
        Func<ProcessGroup, T> create, nn.Module model, optim.Optimizer optimizer, CancellationToken cancellationToken = default)
        where T : Strategy => await AttachWhenJoinedAsync(JoinAsync(create, cancellationToken), model, optimizer).ConfigureAwait(false);

    /// <summary>Waits for a new strategy, and attaches a model and optimizer to it. Disposes the strategy if attaching fails.</summary>
    private protected static async Task<T> AttachWhenJoinedAsync<T>(Task<T> joining, nn.Module model, optim.Optimizer optimizer)
        where T : Strategy
    {
        T strategy = await joining.ConfigureAwait(false);
        try
        {
            strategy.Attach(model, optimizer);
            return strategy;
        }
        catch
        {
            await strategy.DisposeAsync().ConfigureAwait(false);
            throw;
        }
    }
}
