using Skein.Data.Images;
using Skein.Data.Images.Cases;
using Skein.Data.Images.Volumes;
using Skein.Data.Migrations;
using Skein.Data.Schemas;

namespace Skein.Workloads.Images;

/// <summary>Reads and checks the images of one party of a federation.</summary>
/// <param name="schema">The classes.</param>
/// <param name="agreedShape">The input of the model.</param>
/// <param name="augmentation">The random changes to training images.</param>
internal sealed class PartyImages(DataSchema schema, ImageShape agreedShape, ImageAugmentation augmentation)
{
    // Within so few of the 256 shades, an image is nearly uniform.
    private const int FewShades = 16;

    public PartySamples Read(PartyFile file)
    {
        file.RefuseSourceColumn("dirichlet:ALPHA");
        var labels = new TargetReader(schema.ToTarget());
        ImageEntry[] images = file.Images ?? ListScored(file);
        if (images.FirstOrDefault(image => image.Label is null || labels.ClassOf(image.Label) < 0) is { } stray)
        {
            throw new InvalidDataException(stray.Label is null
                ? $"{stray.Path} has no label: put each image into a folder that is named after its class"
                : $"{stray.Path} has the class {schema.UnknownLabel(stray.Label)}");
        }

        string? groupColumn = AssignGroups(images, file);
        if (file.Training is null) ImageGroups.NoteSlices(images, file.Notice);
        ImageShape shape = ChooseShape(images, file);
        List<Notice> notices = [];
        var scan = new ImageScan(shape, keep: true, file.Options.SkipBadRows, ReadingGroup.Alone);
        ScannedImage[] usable = scan.Run(images, notices);
        notices.ForEach(file.Notice);
        if (usable.Length == 0) throw new InvalidDataException($"{file.Path} has no image that can be decoded");
        Notice? misfit = DeepRange.Compare(images, shape, file.Path, ReadingGroup.Alone)
            ?? CheckContrast(Array.ConvertAll(usable, static image => image.Pixels!), file.Path);
        if (misfit is not null) file.Notice(misfit);
        foreach (Notice unturned in ScanWarnings.DescribeUnturned(images, shape, ReadingGroup.Alone)) file.Notice(unturned);
        double[] targets = Array.ConvertAll(usable, image => (double)labels.ClassOf(image.Entry.Label!));
        return new(targets, Encode)
        {
            Images = Array.ConvertAll(usable, static image => image with { Pixels = null }),
            GroupColumn = groupColumn,
            WhiteLevel = shape.WhiteLevel,
        };

        InMemoryDataset Encode(ModelDescription agreed, int[] samples)
        {
            var scaling = ImagePreprocessing.FromJson(agreed.Preprocessing);
            Tensor bytes = empty([samples.Length, shape.Height, shape.Width, shape.Channels], uint8);
            for (int i = 0; i < samples.Length; i++)
            {
                using Tensor image = bytes[i];
                usable[samples[i]].Read(shape, image.bytes);
            }

            Tensor classes = tensor(Array.ConvertAll(samples, sample => (long)targets[sample]));
            return new InMemoryDataset(bytes, classes, batch => ImageDataset.Standardize(batch, scaling))
            {
                HasPureTransform = true,
                Augment = augmentation == ImageAugmentation.None ? null : Augment,
            };

            StoredImages Augment(InMemoryDataset rows) => new(rows, scaling) { Augmentation = augmentation };
        }
    }

    private static ImageEntry[] ListScored(PartyFile file)
    {
        IReadOnlyList<ImageEntry> listed = ImageSet.Open(file.Path, file.Roles?.Group, notify: file.Notice);
        return ArchiveExport.RemoveExtras(ImageSplits.ChooseScored(listed, file.Notice), file.Notice);
    }

    private static string? AssignGroups(ImageEntry[] images, PartyFile file)
    {
        string? declared = file.Roles?.Group;
        if (declared is not null || file.Training is null) return ImageGroups.AssignPatients(images, declared, file.Notice);
        if (file.Training.GroupColumn is not { } patients) return null;

        // Test images follow the training images, so their subfolders give way to their patients, however few.
        foreach (ImageEntry image in images) image.Group = CellKeys.Missing;
        return ImageGroups.AssignPatients(images, patients, file.Notice);
    }

    // The median image counts, so that neither a blank image nor a few annotated ones decide.
    private static Notice? CheckContrast(byte[][] images, string name)
    {
        (byte darkest, byte brightest) = images.Select(static pixels => (Darkest: pixels.Min(), Brightest: pixels.Max()))
            .OrderBy(static range => range.Brightest - range.Darkest).ElementAt(images.Length / 2);
        return brightest - darkest >= FewShades ? null : new(NoticeCode.ImageRange,
            $"a typical image of {name} has values only from {darkest} to {brightest}, where 0 is black and 255 is white: export the "
            + "images with their full range, like those of the other sites");
    }

    // In a federation without a shared pixel range, each site has its own white level, which also scales its test images.
    private ImageShape ChooseShape(IReadOnlyList<ImageEntry> images, PartyFile file)
    {
        if (file.Training is { } training) return agreedShape with { WhiteLevel = training.WhiteLevel };
        if (!file.FitsWhiteLevel || agreedShape.Range is not null) return agreedShape;
        List<Notice> notices = [];
        ImageShape shape = ReleasedWhiteLevel.Fit(images, agreedShape, notices, ReadingGroup.Alone);
        notices.ForEach(file.Notice);
        return shape;
    }
}
