namespace Skein.Collectives.Primitives;

/// <summary>
/// Blocks on tasks from synchronous code, such as a training step, a LibTorch hook or Dispose. Prefer <c>await</c> where possible.
/// </summary>
internal static class BlockingTasks
{
    /// <summary>Blocks until <paramref name="task"/> completes, and rethrows its exception unwrapped.</summary>
    public static void Block(this Task task) => task.GetAwaiter().GetResult();

    /// <inheritdoc cref="Block(Task)"/>
    /// <returns>Its result.</returns>
    public static T Block<T>(this Task<T> task) => task.GetAwaiter().GetResult();
}
