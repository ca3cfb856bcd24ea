namespace Skein.Training.S3;

/// <summary>One level of a bucket. Keys are relative to the storage's prefix.</summary>
/// <param name="Files">The objects at this level.</param>
/// <param name="Folders">The prefixes below it, each ending with a slash.</param>
internal sealed record S3Folder(IReadOnlyList<S3File> Files, IReadOnlyList<string> Folders);

/// <summary>An object in a listing.</summary>
/// <param name="Key">Its key, relative to the storage's prefix.</param>
/// <param name="Length">Its size in bytes.</param>
/// <param name="Version">Its ETag.</param>
/// <param name="Modified">When it was written, in UTC.</param>
internal sealed record S3File(string Key, long Length, string Version, DateTime Modified);
