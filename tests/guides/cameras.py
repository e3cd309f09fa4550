"""Makes an album as two cameras would, with real encoders."""

from datetime import datetime, timedelta

from machines import sh
from PIL import ExifTags, Image


def take_photos(folder, count):
    """Returns the files in the order in which they were taken, which is not that of their names."""
    files = []
    for number in range(count):
        time = datetime(2026, 7, 1, 8) + timedelta(minutes=number)
        path = folder / f"{['IMG', 'DSC'][number % 2]}_{number}.jpg"
        if number % 30 == 10:
            path = path.with_suffix(".mp4")
            sh(f"ffmpeg -f lavfi -i testsrc=duration=0.5 -pix_fmt yuv420p -metadata creation_time={time.isoformat()}Z {path}")
        else:
            exif = Image.Exif()
            local = f"{time + timedelta(hours=2):%Y:%m:%d %H:%M:%S}"
            zone = {} if number % 2 else {ExifTags.Base.OffsetTimeOriginal: "+02:00"}
            exif[ExifTags.IFD.Exif] = {ExifTags.Base.DateTimeOriginal: local, **zone}
            Image.new("RGB", (1600, 1200), (number % 256, 120, 255 - number % 256)).save(path, exif=exif)
        if number % 30 == 20:
            sh(f"heif-enc -p preset=ultrafast {path} -o {path.with_suffix('.HEIC')}; rm {path}")
            path = path.with_suffix(".HEIC")
        files.append(path)
    return files
