using System.ComponentModel;

namespace Skein.Jobs;

/// <summary>A live display of a running job, which replaces its progress lines until it is disposed.</summary>
[EditorBrowsable(EditorBrowsableState.Never)]
public interface IJobView : IAsyncDisposable
{
    /// <summary>Prints a line above the display.</summary>
    void Write(string line);
}
