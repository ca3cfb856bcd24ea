namespace Skein.Core;

/// <summary>Runs an action when it is first disposed. Thread-safe.</summary>
internal sealed class OnDispose(Action action) : IDisposable
{
    private Action? pending = action;

    public void Dispose() => Interlocked.Exchange(ref pending, null)?.Invoke();
}
