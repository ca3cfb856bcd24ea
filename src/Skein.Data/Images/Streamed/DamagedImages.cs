using Skein.Core;

namespace Skein.Data.Images.Streamed;

/// <summary>The damaged training images that a rank meets while it streams a set. Thread-safe.</summary>
/// <remarks>
/// Such an image ends even an elastic job, with a checkpoint, the image's name and exit code 2. With <c>--skip-bad-rows</c>, its neighbor
/// replaces it, and the held-out images are checked before training.
/// </remarks>
/// <param name="areSkipped">Whether training continues without them.</param>
internal sealed class DamagedImages(bool areSkipped)
{
    private const int MaxNamed = 20;

    private readonly HashSet<IndexedImage> found = [];
    private volatile InvalidDataException? error;

    /// <summary>The reason why training must save and stop; null if it need not.</summary>
    public InvalidDataException? Error => error;

    /// <summary>Returns the error for an image that is found damaged after training has begun.</summary>
    public static InvalidDataException Explain(IndexedImage image, Exception cause) => BadSample.CreateError(
        $"{Describe(image, cause)}; pass --resume --skip-bad-rows to continue without it, or replace it and start a new run", cause);

    /// <summary>Records an image, and names it in a notice the first time that it is skipped.</summary>
    public void Add(IndexedImage image, Exception cause)
    {
        lock (found)
        {
            if (!areSkipped) error ??= Explain(image, cause);
            if (!areSkipped || !found.Add(image)) return;
            // After the first ones, the notices become ever rarer.
            if (found.Count > MaxNamed && !int.IsPow2(found.Count)) return;
            string skipped = found.Count <= MaxNamed ? "skipped a bad image" : $"a worker has skipped {found.Count:N0} bad images";
            NoticeLog.Raise(NoticeCode.BadRows, $"{skipped}: {Describe(image, cause)}");
        }
    }

    private static string Describe(IndexedImage image, Exception cause) =>
        $"cannot decode {image.FindPath()}: {cause.Message.TrimEnd('.')}";
}
