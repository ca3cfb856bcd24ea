using Skein.Data.Tables;

namespace Skein.Data.Images.Volumes;

/// <summary>Recognizes scans in a listing. Scanners and archives name DICOM files like <c>IM0001</c>, or by a dotted number.</summary>
internal static class ScanNames
{
    private const int MaxRemoteProbes = 3;

    public static bool IsNifti(string name) =>
        name.EndsWith(".nii", StringComparison.OrdinalIgnoreCase) || name.EndsWith(".nii.gz", StringComparison.OrdinalIgnoreCase);

    public static bool HasDicomExtension(string name) => Path.GetExtension(name).ToUpperInvariant() is ".DCM" or ".DICOM" or ".IMA";

    /// <summary>Returns whether the name of a listed image is that of a DICOM file.</summary>
    public static bool IsDicom(string name) => HasDicomExtension(name) || MayBeBareDicom(name);

    public static bool IsScan(string name) => IsDicom(name) || IsNifti(name);

    /// <summary>Returns whether only its content can tell whether a file is a DICOM image.</summary>
    public static bool MayBeBareDicom(string name)
    {
        ReadOnlySpan<char> file = Path.GetFileName(name.AsSpan());
        if (Path.GetExtension(file).TrimStart('.').ContainsAnyExceptInRange('0', '9')) return false;
        bool isIndex = file.Equals("DICOMDIR", StringComparison.OrdinalIgnoreCase) || file is "DIRFILE" or "_SUCCESS";
        return !isIndex && FileFormats.Likelihood(name) == 0;
    }

    /// <summary>Returns whether a path is a local DICOM file without an extension.</summary>
    public static bool IsBareDicomFile(string path) => MayBeBareDicom(path) && File.Exists(path) && HasDicomHead(new(path, null));

    /// <summary>
    /// Returns the DICOM files without an extension. One such file vouches for those whose names differ only in their digits, so few are
    /// opened, and a damaged one is refused instead of left out.
    /// </summary>
    public static IEnumerable<string> FindBareDicom(RemoteFiles? remote, string root, IEnumerable<string> names)
    {
        return names.Where(name => MayBeBareDicom(name == "" ? root : name))
            .GroupBy(static name => string.Concat(Path.GetFileName(name).Where(static letter => !char.IsAsciiDigit(letter))))
            .Where(alike => alike.Take(remote is null ? int.MaxValue : MaxRemoteProbes).Select(Describe).Any(HasDicomHead))
            .SelectMany(static alike => alike);

        ImageEntry Describe(string name) => remote is null ? new(LocalFiles.Join(root, name), null) : new(remote.Describe(name), null);
    }

    private static bool HasDicomHead(ImageEntry file)
    {
        try
        {
            // A pipe has no length, and reading would consume it. Opening a remote object may download all of it.
            long length = file.DescribeFile().Length;
            if (length == 0 || (file.Stored is not null && length > ImageDecoder.MaxBytes)) return false;
            return ScanFormats.IsDicom(file.Read(ScanFormats.ReadHead));
        }
        catch (Exception error) when (ImageEntry.IsDamage(error))
        {
            return false;
        }
    }
}
