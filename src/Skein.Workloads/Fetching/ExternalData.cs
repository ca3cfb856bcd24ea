namespace Skein.Workloads.Fetching;

/// <summary>A dataset that is not bundled with Skein and is downloaded on demand. Thread-safe.</summary>
/// <param name="Name">The dataset's display name.</param>
/// <param name="Find">
/// Returns the local directory that holds the files, or null if they must be downloaded. Throws <see cref="FileNotFoundException"/> if a
/// user-specified directory lacks some files.
/// </param>
/// <param name="FetchAsync">
/// Returns that directory, first downloading the files into the user's cache if necessary. Concurrent processes share one download. Throws
/// <see cref="FileNotFoundException"/> if no source has the files, <see cref="IOException"/> if they cannot be stored, and
/// <see cref="TimeoutException"/> if another process's download stalls.
/// </param>
internal sealed record ExternalData(
    string Name, Func<string?> Find, Func<IProgress<FetchProgress>?, CancellationToken, Task<string>> FetchAsync);

/// <summary>A progress update from a dataset download: the current activity, the bytes received and the total size.</summary>
/// <param name="What">A description of the current activity.</param>
/// <param name="Bytes">The bytes downloaded so far.</param>
/// <param name="Total">The total size in bytes; 0 if unknown, or if the activity is not a transfer.</param>
internal readonly record struct FetchProgress(string What, long Bytes = 0, long Total = 0);
