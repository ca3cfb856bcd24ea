namespace Skein.Workloads.Images;

/// <summary>The random changes to training images.</summary>
internal enum ImageAugmentation
{
    /// <summary>Shifts by up to a twelfth of each side.</summary>
    Shift,

    /// <summary>Shifts, and mirrors half of the images horizontally. It suits photos, but not text or X-rays.</summary>
    Flip,

    /// <summary>No changes.</summary>
    None,
}
