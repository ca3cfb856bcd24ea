namespace Skein.Jobs.Commands;

/// <summary>A live display of a running job, which replaces its progress lines until it is disposed.</summary>
internal interface IJobView : IAsyncDisposable
{
    /// <summary>Prints a line above the display.</summary>
    void Write(string line);
}
